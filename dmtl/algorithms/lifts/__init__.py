"""Lifted forms, which write a penalty on all models as a sum over ranks by means of a consensus variable."""
