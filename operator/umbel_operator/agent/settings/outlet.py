"""The section `slurm.relay` of the site file: where the agent listens for the silo's clients."""

import ipaddress
import re
from typing import Annotated

from pydantic import AfterValidator, Field

from umbel.manifest.errors import shown
from umbel.manifest.fields.scalars import DnsName, Integer, Part
from umbel.wire.address import split
from umbel_operator.agent.settings.site_values import wrong

ENDPOINT = re.compile(r"(?:[a-z0-9](?:[-a-z0-9.]*[a-z0-9])?|\[(?P<v6>[0-9a-f:.]+)\]):(?P<port>[0-9]{1,5})\Z")
ANYWHERE = ("0.0.0.0", "::")


def _endpoint(text: str) -> str:
    match = ENDPOINT.match(text)
    if match is None or int(match["port"]) > 65535 or (match["v6"] and not _is_v6(match["v6"])):
        like = "use a value like 10.0.0.1:0 or [fd00::1]:0, with 0 for any free port"
        raise wrong(f"{shown(text)} is not HOST:PORT", like)
    return text


def _is_v6(text: str) -> bool:
    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return True


class OutletSettings(Part):
    """The outlet through which clients reach their servers if the compute nodes have no route out."""

    listen: Annotated[str, Field(strict=True, max_length=260), AfterValidator(_endpoint)] = Field(
        description="HOST:PORT at which the agent listens for compute nodes. With port 0 it picks a free port, "
        "and keeps it."
    )
    address: DnsName | None = Field(
        default=None,
        description="Name by which compute nodes reach that host. Default: the host of listen, or the name of the "
        "agent's node if that is 0.0.0.0 or [::].",
    )
    connections: Annotated[Integer, Field(ge=1, le=4096)] = Field(
        default=64, description="Maximum number of simultaneous connections."
    )

    def advertised_host(self, node: str) -> str:
        """Returns the host to which clients connect while the agent runs on ``node``."""
        return self.address or (node if self.host in ANYWHERE else self.host)

    @property
    def host(self) -> str:
        """The host to listen at."""
        return split(self.listen)[0]

    @property
    def port(self) -> int:
        return split(self.listen)[1]
