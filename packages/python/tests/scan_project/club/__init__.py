"""An application in which every route has a race."""
