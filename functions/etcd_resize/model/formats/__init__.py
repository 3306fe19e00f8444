"""Parse, format and serialize text, versions, URIs, JSON, DER, metrics and remote calls."""
