"""Methods around another method: termination, tuning, certificates, private layers and streams.

From the inside out, their order is private layers, streams, termination and tuning. With private layers, screens and
attacks get a task of the shared parameters, so they judge a neighbour's layers with the local head.
"""
