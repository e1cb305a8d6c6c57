"""Reads run folders of earlier formats with a current plan: their digests, states and corrections."""
