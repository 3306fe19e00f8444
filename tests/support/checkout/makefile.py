"""Provide the text of the Makefile, with the files that it includes."""

from __future__ import annotations

from scripts.interface.files import join_makefiles, read_checkout_files

MAKEFILE = join_makefiles(read_checkout_files())
