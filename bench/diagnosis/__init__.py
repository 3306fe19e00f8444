"""Measure ``etcd-resize status`` and ``etcd-resize list``."""
