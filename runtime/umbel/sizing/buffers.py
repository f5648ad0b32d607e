"""How much memory the server sets aside for transfers. The server and the estimate of its needs share these rules."""

USUAL_BYTES = 64 * 1024 * 1024  # for incoming updates
LARGE_BYTES = 64 * 1024 * 1024  # a model of this size is framed for each download, so that no copy of it is kept


def budget(nbytes: int, wanted: int | None) -> int:
    """Returns the memory for updates of ``nbytes``, if the job asks for ``wanted``. It is enough for two."""
    return max(2 * nbytes, USUAL_BYTES if wanted is None else wanted)


def uploads_at_once(nbytes: int, sent: int, members: int, wanted: int | None = None) -> int:
    """Returns how many updates are received at a time, if each has ``sent`` bytes and ``nbytes`` when decoded."""
    total = budget(nbytes, wanted)
    return max(1, min(members, max(total // max(nbytes, 1), (total - nbytes) // max(sent, 1))))
