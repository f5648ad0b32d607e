"""``python -m umbel.export REQUEST``: builds the job's model as its server did, and saves it with the trained values.

The answer is in a file. The exit code is 1 if stderr has something to add to it, such as a traceback.
"""

import json
import os
import sys
import traceback
from functools import partial
from pathlib import Path

from umbel.client.environment.user_process import StartedBy, UserProcess, prepared
from umbel.client.loader import LoadError, is_script, load_code, print_cause
from umbel.client.roles import Script
from umbel.client.scripts.sample import run_on_sample
from umbel.common.processes import lifeline
from umbel.errors import UmbelError, described, place_of
from umbel.export import formats
from umbel.export.messages import ExportRequest
from umbel.script.messages import ScriptTask
from umbel.sdk.api import ScriptFailed
from umbel.sdk.context import Context

NEEDS = "an export needs the job's code, packages and files, and has looked in {}"


def main(request: ExportRequest) -> int:
    try:
        _export(request)
    except LoadError as error:
        print_cause(error)
        fault = f"{error}; {NEEDS.format(request.code)}"
    except UmbelError as error:
        has_raised = isinstance(error.__context__, ScriptFailed)
        fault = f"{error}; {NEEDS.format(request.workdir)}" if has_raised else str(error)
    except (Exception, SystemExit) as error:
        traceback.print_exc()
        fault = f"building the model raised {described(error)} ({place_of(error)}); {NEEDS.format(request.workdir)}"
    else:
        return 0
    formats.write_answer(request, fault)
    return 1


def _export(request: ExportRequest) -> None:
    # What the code writes is thrown away. A script gets such a working directory with its own process.
    scratch = "" if is_script(request.reference) else os.path.dirname(request.answer)
    with prepared(UserProcess(StartedBy.SERVER, (scratch, request.workdir))):
        code = load_code(request.reference, [request.code])
    context = Context(config=request.config, seed=request.seed)

    def export_script(script: Script) -> None:
        run_on_sample(script, context, ScriptTask("initial", use_model=partial(formats.export_script_model, request)))

    code.apply(to_client=lambda app: formats.export_client_model(request, app, context), to_script=export_script)


if __name__ == "__main__":
    lifeline.hold()
    code = main(ExportRequest(**json.loads(Path(sys.argv[1]).read_text("utf-8"))))
    sys.stderr.flush()
    os._exit(code)  # the user's code may have left a thread that would keep the process alive
