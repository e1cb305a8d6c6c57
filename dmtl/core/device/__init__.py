"""Models that stay on a GPU.

Methods, screens and attacks make a few passes over long rows, and decide on small arrays. ``array.OnDevice`` puts the
interface of numpy over a tensor, so each rule keeps its one definition. Only the passes have a second form, in
``passes``. All copies between host and device go through ``transfers``, and ``lockstep`` lets simulated ranks share
their waits and their gradients.

Nothing here imports PyTorch before it is given a tensor or a device.
"""
