"""Build, install and read the project as a user who has cloned it would."""
