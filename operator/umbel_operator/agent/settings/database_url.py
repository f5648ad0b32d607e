"""Takes the URL of a database apart, as far as the site file's check and the query's program both need to. Pure."""

import re
from urllib.parse import unquote_plus

HOST = r"(?:\[[^\]]*\]|[^:/?@,]*)(?::\d*)?"
BEFORE_OPTIONS = re.compile(rf"[\w+]+://(?:[^:/?]*@)?{HOST}(?:,{HOST})*(?:/[^?@]*)?(?=\?)")
PASSWORD_BEFORE_HOST = re.compile(r"://[^:/]*:.*@")
PASSWORD_OPTION = re.compile(r"(password|passwd|pwd)\s*=", re.IGNORECASE)


def split_options(url: str) -> tuple[str, str]:
    """Returns the URL up to its `?`, and the rest. A `?` that could be within a password does not count."""
    location = BEFORE_OPTIONS.match(url)
    return (location[0], url[location.end() :]) if location else (url, "")


def has_password(url: str) -> bool:
    """An `@` among the options, as in `?user=name@hospital`, is no sign of one."""
    location, options = split_options(url)
    texts = (unquote_plus(location), unquote_plus(options))
    return any(PASSWORD_BEFORE_HOST.search(text) or PASSWORD_OPTION.search(text) for text in texts)
