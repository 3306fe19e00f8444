"""Implement the local AWS, which is ministack with a CloudFormation that behaves like the real one.

Start it with `python -m playground.server`. Each subpackage extends one service of AWS, and `__main__.py` installs
them all. Read `cloudformation/engine.py` first. The server runs in a separate interpreter, which has the packages from
`requirements/cloud.txt`. No other package of this project imports ministack.
"""
