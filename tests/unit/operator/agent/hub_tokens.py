"""Tokens and kubeconfigs for an agent's access to its hub."""

import base64
import json
from pathlib import Path

from umbel_operator.agent.join import credentials
from umbel_operator.kube.kubeconfig import Access


def token(start: float, hours: float = 24) -> str:
    claims = json.dumps({"iat": start, "exp": start + hours * 3600, "sub": "system:serviceaccount:x:umbel-agent"})
    return f"e30.{base64.urlsafe_b64encode(claims.encode()).decode().rstrip('=')}.c2ln"


def write(path: Path, text: str) -> None:
    reach = Access("https://hub.example.org:6443", "PEM\n", text, namespace="umbel-silo-a", server_name="hub")
    path.write_text(credentials.written(reach))
