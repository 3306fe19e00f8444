"""What runs on an instance: its UserData (start at ``userdata``), and the ``agent`` that takes orders."""
