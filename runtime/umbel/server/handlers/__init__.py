"""Answers the members' requests: sessions, downloads and uploads. Begin at `federation_service`."""
