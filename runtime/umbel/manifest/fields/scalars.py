"""Types of fields that several parts of the manifest share, with the messages for invalid values.

Patterns are written in the common subset of Rust's and Go's regular expressions: a CustomResourceDefinition uses the
same text. Nothing here needs more than an OpenAPI structural schema can say.
"""

from typing import Annotated, Any, Self

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PlainSerializer,
    SerializationInfo,
    SerializerFunctionWrapHandler,
    model_serializer,
    model_validator,
)
from pydantic.alias_generators import to_camel

from umbel.common.contracts.script_command import ARGUMENT, INSIDE, SCRIPT
from umbel.manifest.strategies import OBJECT as OBJECT

LABEL = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"
SUBDOMAIN = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$"
LABEL_VALUE = r"^[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$"
LABEL_KEY = r"^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$"
BALANCER = r"^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?$"
METRIC = r"^[A-Za-z][A-Za-z0-9_./@-]*$"
QUANTITY = r"^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]+)?$"
IMAGE = r"^[A-Za-z0-9][A-Za-z0-9._/:-]*(@sha256:[0-9a-f]{64})?$"
URI = r"^[^\x00-\x20\x7f]*$"
_PORT = "[1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5]"
WEB_URL = rf"^https?://[A-Za-z0-9._-]+(:({_PORT}))?(/[A-Za-z0-9._~%/-]*)?$"
DIRECTORY = r"^([a-z0-9+]+://)?[^\x00-\x20\x7f:]+$"
GLOB = r"^[^\x00-\x20\x7f]+$"
MANAGER = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?/[A-Za-z0-9._~-]+$"

PATTERN_WORDS = {
    LABEL: (
        "is not a valid DNS label",
        "use lower-case letters, digits and '-', beginning and ending with a letter or digit",
    ),
    SUBDOMAIN: ("is not a valid DNS name", "use lower-case letters, digits, '-' and '.'"),
    LABEL_VALUE: (
        "is not a name",
        "use letters, digits, '-', '_' and '.', beginning and ending with a letter or digit",
    ),
    LABEL_KEY: ("is not a valid label key", "use a value like name or example.org/name"),
    BALANCER: ("is not a valid load balancer class", "use a value like example.org/name"),
    OBJECT: (
        "is not of the form module:object",
        "use a value like my_package.client:app; rename the file if its name has a '-'",
    ),
    SCRIPT: ("is not a Python file in the job's folder", "use a value like train.py or src/train.py"),
    INSIDE: ("is not a path in the job's folder", "use a value like sample or sample/rows.csv"),
    ARGUMENT: ("has a '$' or a control character", "write the argument without it"),
    METRIC: ("is not a valid metric name", "use letters, digits, '_', '-', '.', '/' and '@', beginning with a letter"),
    QUANTITY: ("is not a valid quantity", "use a value like 500m, 2 or 10Gi"),
    IMAGE: ("is not a valid image reference", "use a value like registry.example.org/team/app@sha256:<64 hex digits>"),
    URI: ("is not a valid URI", "use a value without spaces, like s3://bucket/model.safetensors"),
    WEB_URL: ("is not a valid server URL", "use a URL without a password, like https://mlflow.example.org:5000"),
    DIRECTORY: ("is not a directory", "use a value without spaces or a password, like logs or s3://bucket/logs"),
    GLOB: ("is not a pattern of parameter names", "use a value without spaces, like head.*"),
    MANAGER: ("is not a valid controller name", "use a value like example.org/controller"),
}

Integer = Annotated[int, Field(strict=True)]
Flag = Annotated[bool, Field(strict=True)]
Text = Annotated[str, Field(strict=True)]


def tidy(number: float) -> float:
    """Returns whole floats as integers, so that 60 is written and not 60.0."""
    return int(number) if float(number).is_integer() and abs(number) < 2**53 else number


Real = Annotated[float, Field(strict=True, allow_inf_nan=False), PlainSerializer(tidy, return_type=Any)]

DnsLabel = Annotated[str, Field(strict=True, max_length=63, pattern=LABEL)]
SiloName = Annotated[str, Field(strict=True, max_length=50, pattern=LABEL)]  # with a prefix it names a namespace
DnsName = Annotated[str, Field(strict=True, max_length=253, pattern=SUBDOMAIN)]
LabelValue = Annotated[str, Field(strict=True, max_length=63, pattern=LABEL_VALUE)]
ShortKey = Annotated[str, Field(strict=True, min_length=1, max_length=63)]
LabelKey = Annotated[str, Field(strict=True, max_length=317, pattern=LABEL_KEY)]
Annotation = Annotated[str, Field(strict=True, max_length=4096)]
BalancerClass = Annotated[str, Field(strict=True, max_length=317, pattern=BALANCER)]
MAX_URI = 1024
Uri = Annotated[str, Field(strict=True, max_length=MAX_URI, pattern=URI)]


def _integer_quantity(value: Any) -> Any:
    """Accepts integers of 64 bits as quantities. As in the Kubernetes API, a fraction needs quotes."""
    return str(value) if isinstance(value, int) and not isinstance(value, bool) and value < 2**63 else value


Quantity = Annotated[str, Field(strict=True, max_length=32, pattern=QUANTITY), BeforeValidator(_integer_quantity)]


class Part(BaseModel):
    """The base class of all mappings in a manifest. Unknown keys are errors, and null has the same meaning as no
    key."""

    model_config = ConfigDict(
        alias_generator=to_camel, extra="forbid", frozen=True, regex_engine="rust-regex", hide_input_in_errors=True
    )

    @model_validator(mode="before")
    @classmethod
    def _drop_nulls(cls, data: Any) -> Any:
        if not isinstance(data, dict):
            return data
        known = {field.alias for field in cls.model_fields.values()}
        return {key: value for key, value in data.items() if value is not None or key not in known}

    def is_set(self, name: str) -> bool:
        """Whether the manifest has a value for the field with this attribute name."""
        return name in self.model_fields_set and getattr(self, name) is not None


def stays_unset(schema: dict[str, Any]) -> None:
    """The `json_schema_extra` of a field of a `PartWithUnset`. It keeps the default out of the CRD."""
    schema["default"] = None


class PartWithUnset(Part):
    """A mapping with fields whose absence means more than their default. They are marked with `stays_unset`.

    Such a field reads as its default, but is written as null. So it is still unset when a dump is parsed again.
    """

    def assuming(self, **values: Any) -> Self:
        """Returns a copy in which these fields, if they are unset, read as the given values. They stay unset."""
        unset = {name: value for name, value in values.items() if not self.is_set(name)}
        copy = self.model_copy(update=unset)
        copy.model_fields_set.difference_update(unset)
        return copy

    @model_serializer(mode="wrap")
    def _write_unset_as_null(self, write: SerializerFunctionWrapHandler, info: SerializationInfo) -> Any:
        written = write(self)
        for name, field in type(self).model_fields.items():
            key = field.alias if info.by_alias else name
            if field.json_schema_extra is stays_unset and key in written and not self.is_set(name):
                written[key] = None
                if info.exclude_none:
                    del written[key]
        return written
