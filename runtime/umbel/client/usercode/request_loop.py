"""The loop in the user's process: answers one request after the other, in the main thread.

No exception of the user's code leaves this process. Its traceback is printed here, and the other process gets one line.
"""

import contextlib
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

from umbel.client.channel.memory import Shared
from umbel.client.channel.requests import ClientSetup
from umbel.client.checked_client import AppError
from umbel.client.environment.user_process import StartedBy, UserProcess
from umbel.client.loader import LoadError, print_cause
from umbel.client.reporting.notices import ROUND, Notices
from umbel.client.storage.tensor_files import DamagedState
from umbel.client.usercode.training_requests import TrainingRequests
from umbel.common.contracts.failure_report import Failure
from umbel.common.processes.child import ChildMessage, Parent
from umbel.sdk.api import Client


def serve(connection: socket.socket, shared: Shared, app: Client | None = None) -> None:
    """Answers requests until the other side closes the connection.

    Args:
        app: The user's client, if it is imported already.
    """
    with contextlib.closing(Parent(connection)) as parent:
        first = parent.receive()
        if first is None:
            return
        setup = ClientSetup.from_message(first.fields)
        handler = _handler(setup, shared, app)
        while (request := parent.receive()) is not None:
            parent.send(*_answer(getattr(handler, request.fields["ask"]), request, setup))


def _handler(setup: ClientSetup, shared: Shared, app: Client | None) -> object:
    """Returns the object that has a method for each request."""
    process = UserProcess(StartedBy.SILO, (setup.workdir, ""), silo=setup.silo, tell=Notices(Path(setup.state)).tell)
    if not setup.answers_questions:
        return TrainingRequests(setup, process, shared, app)
    from umbel.client.usercode.question_requests import QuestionRequests  # a training starts faster without it

    return QuestionRequests(setup, process)


def _answer(method: Callable[[ChildMessage], Any], request: ChildMessage, setup: ClientSetup) -> ChildMessage:
    """Calls the method. Bytes that it returns become the body of the message."""
    try:
        answer = method(request)
    except AppError as error:
        failure = Failure.of(error, setup.client).shared(error.__cause__ is not None)  # its own name says nothing
        return ChildMessage({"fault": str(error), "failure": failure.as_json()}, b"")
    except LoadError as error:
        print_cause(error)
        return ChildMessage({"fault": str(error), "failure": Failure.of(error, setup.client).as_json()}, b"")
    except DamagedState as error:
        Notices(Path(setup.state)).tell(ROUND, str(error))
        return ChildMessage({"fault": str(error), "disk": True}, b"")
    except OSError as error:
        fault = f"{setup.state}: {error.strerror or error}; free up disk space, or check its permissions"
        return ChildMessage({"fault": fault, "disk": True}, b"")
    return ChildMessage({}, answer) if isinstance(answer, bytes) else ChildMessage({"answer": answer}, b"")
