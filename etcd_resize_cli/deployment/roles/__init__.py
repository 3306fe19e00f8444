"""Choose, create, update and delete the service roles."""
