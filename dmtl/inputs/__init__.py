"""Reading the user's files and cells, and showing their text safely."""
