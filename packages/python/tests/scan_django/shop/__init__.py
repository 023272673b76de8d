"""A Django application with races. ``FIXED=1`` removes them."""
