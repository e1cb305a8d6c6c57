"""The callbacks for the trainers of transformers and Lightning."""
