"""Methods that learn one model per task, coupled by a penalty on all models."""
