"""What kubectl sends to the API server for a file."""

import json
import subprocess
from pathlib import Path
from typing import Any

from umbel_cluster.tools import kubernetes

HEAD = "apiVersion: umbel.dev/v1alpha1\nkind: FederatedJob\nmetadata: {name: a}\n"


def sent_by_kubectl(path: Path) -> Any:
    command = [kubernetes("kubectl"), "annotate", "--local", "--kubeconfig=/dev/null", "-f", path, "a=b", "-o", "json"]
    return json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout)["spec"]
