"""Generate the UserData of an instance (start at ``userdata``), and talk to the instance's ``agent``."""
