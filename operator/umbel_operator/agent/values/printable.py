"""Makes text that comes from a hub or from a job safe to show. Pure."""


def printable(text: str) -> str:
    """Spells out characters that would control a terminal, or change the direction of the text around them."""
    return "".join(
        character if character.isprintable() or character == "\n" else character.encode("unicode_escape").decode()
        for character in text
    )
