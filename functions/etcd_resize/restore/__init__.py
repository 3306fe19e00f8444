"""The data with which a cluster begins: of a snapshot (``restorations``), or of a member (``member_data``)."""
