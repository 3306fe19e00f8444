"""Deny one action at a time, and check that the user can read the cause and try again.

    cases.py      derives the cases from the calls that the functions have made
    lifecycle.py  creates, resizes and deletes a stack, and checks its writes
    scenario.py   denies an action in one of these phases, and follows the advice

``rows/denials.py`` turns the cases into faults.
"""
