"""The outcomes of jobs that have left the store, and the index of rows and tags."""
