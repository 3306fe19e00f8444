"""Speed up the tests that use a fake stack, without changing their results."""

from __future__ import annotations

import gzip
import json
import marshal
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from contextlib import contextmanager, suppress
from dataclasses import is_dataclass
from functools import cache, lru_cache, partial
from types import SimpleNamespace
from typing import Any, get_origin
from unittest.mock import patch

from etcd_resize.cloudformation import schemas
from etcd_resize.cloudformation.properties import Properties
from etcd_resize.instance import userdata
from etcd_resize.model.formats import serialization

_cached_render = lru_cache(1000)(userdata.render)
_cached_gzip = SimpleNamespace(compress=lru_cache(1000)(gzip.compress))
_parse_properties = schemas.parse_properties
_parsed_properties: dict[bytes, Properties] = {}
_cached_parse_json_object = lru_cache(256)(serialization.parse_json_object)
_build_decoder = serialization._build_decoder
# The product's own cache must not keep the caching decoders after the patches have ended.
_build_field_decoders = cache(serialization._build_field_decoders.__wrapped__)
MAX_CACHED_VALUES = 500
"""How many deserialized values of each type are kept."""


@cache
def _build_caching_decoder(annotation: Any) -> Callable[[Any], Any]:
    """Build the product's decoder for a type, with a cache for records and tuples."""
    decode = _build_decoder(annotation)
    is_composite = is_dataclass(annotation) or get_origin(annotation) is tuple
    return partial(_decode_once, decode, {}) if is_composite else decode


def _decode_once(decode: Callable[[Any], Any], results: dict[bytes, Any], data: Any) -> Any:
    """Decode a JSON value, and reuse the result for the same value if no part of the result is mutable."""
    try:
        key = marshal.dumps(data, 2)  # Unlike a comparison, this tells 1 from 1.0 and from True.
    except ValueError:
        return decode(data)
    if (result := results.get(key)) is None:
        result = decode(data)
        if len(results) >= MAX_CACHED_VALUES:
            results.clear()
        with suppress(TypeError):
            hash(result)
            results[key] = result
    return result


def _parse_properties_once(resource_type: str, raw: Any) -> Properties:
    """Parse the properties of a resource, and reuse the frozen result for the same properties."""
    try:
        key = marshal.dumps((resource_type, raw), 2)
    except ValueError:
        return _parse_properties(resource_type, raw)
    if key not in _parsed_properties:
        if len(_parsed_properties) >= MAX_CACHED_VALUES:
            _parsed_properties.clear()
        _parsed_properties[key] = _parse_properties(resource_type, raw)
    return _parsed_properties[key]


def _dump_json_without_indentation(record: object) -> bytes:
    return json.dumps(record, sort_keys=True).encode()


class SynchronousExecutor(Executor):
    """An executor that runs each task immediately in the calling thread."""

    def __init__(self, *_: object, **named: object) -> None:
        pass

    def submit(self, work: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        future = Future[Any]()
        future.set_result(work(*arguments, **named))
        return future


@contextmanager
def poll_rarely() -> Iterator[None]:
    """Let the pauses of a long wait keep growing, so that minutes on the fake clock cost only a few polls."""
    with patch("etcd_resize.engine.control_loop.MAX_BACKOFF_SECONDS", 20.0):
        yield


@contextmanager
def speed_up_fake_stacks() -> Iterator[None]:
    """Lengthen the poll interval, cache the rendered UserData, and run the proxy function without threads.

    The fake clock advances only while the code sleeps, so a longer poll interval means fewer polls of the cluster.
    The UserData of an instance depends only on its settings, so it is rendered and compressed once for all tests.
    Fakes respond immediately, so they need no threads.

    The functions read the same records and properties again and again, so each is parsed once. The stores write their
    JSON without indentation, for which Python would use its slow encoder.
    """
    with (
        patch("etcd_resize.engine.control_loop.POLL_INTERVAL_SECONDS", 2.0),
        patch("etcd_resize.instance.userdata.render", _cached_render),
        patch("etcd_resize.instance.userdata.gzip", _cached_gzip),
        patch("etcd_resize.cloudformation.request.parse_properties", _parse_properties_once),
        patch("etcd_resize.cloudformation.stored_settings.parse_properties", _parse_properties_once),
        patch("etcd_resize.proxy.instances.ThreadPoolExecutor", SynchronousExecutor),
        patch("etcd_resize.proxy.probes.ThreadPoolExecutor", SynchronousExecutor),
        patch.multiple(
            serialization, _build_decoder=_build_caching_decoder, _build_field_decoders=_build_field_decoders
        ),
        patch("etcd_resize.aws.bucket.state._dump_json", _dump_json_without_indentation),
        patch("etcd_resize.aws.bucket.state.parse_json_object", _cached_parse_json_object),
    ):
        yield
