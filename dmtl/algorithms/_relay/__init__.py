"""The authentication, encoding and storage of data that ranks relay beyond their neighbours."""
