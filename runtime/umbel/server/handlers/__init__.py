"""Handles client requests: sessions, downloads and uploads. Start with `federation_service`."""
