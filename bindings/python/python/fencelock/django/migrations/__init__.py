"""The fence table."""
