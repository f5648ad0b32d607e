"""Protocol conformance tests, which act as the server for one client. Start with `runner`."""
