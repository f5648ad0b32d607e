"""What both sides of the HTTP transport agree on: the status for each code of a refusal, as in
docs/reference/http.md, and two headers."""

STATUS = {
    "INVALID_ARGUMENT": 400,
    "UNAUTHENTICATED": 401,
    "PERMISSION_DENIED": 403,
    "NOT_FOUND": 404,
    "DEADLINE_EXCEEDED": 408,
    "FAILED_PRECONDITION": 409,
    "ABORTED": 410,
    "LENGTH_REQUIRED": 411,
    "TOO_LARGE": 413,
    "COMPRESSED": 415,
    "OUT_OF_RANGE": 416,
    "RESOURCE_EXHAUSTED": 429,
    "UNIMPLEMENTED": 501,
    "UNAVAILABLE": 503,
}
WAIT = "Umbel-Wait"  # the header that tells a client for how many seconds to wait for a message
UPDATE = "Umbel-Update"  # the header with a copy of an upload's UpdateHeader, in base64
RETRY = {408, 410, 429, 500, 502, 503, 504}  # after these, the same call may succeed later
ENDED = STATUS["ABORTED"]
