"""Boot instances from their UserData, and limit their disks and memory."""
