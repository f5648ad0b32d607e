"""What a client tells its silo's administrator and agent. None of it goes to the server. Begin at `notices`."""
