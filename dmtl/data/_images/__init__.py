"""Images as torchvision and Keras store them: the file formats, and the data sources that read them."""
