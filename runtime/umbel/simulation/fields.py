"""The fields of simulation.yaml, with their ranges and descriptions."""

from typing import Annotated, Any, Literal

from pydantic import Field

from umbel.manifest.fields.scalars import Flag, Integer, Part, Real, Text

MAX_POPULATION = 10**10
MAX_COHORT = 100_000

Share = Annotated[Real, Field(ge=0, le=1)]
FileName = Annotated[Text, Field(min_length=1)]


class Device(Part):
    """The behavior of virtual devices, in virtual time."""

    seconds: Real = Field(
        default=0.0, ge=0, le=10**7, description="Seconds that one training takes on a typical device."
    )
    examples: Real | None = Field(
        default=None, gt=0, description="If given, seconds is for one epoch over this many examples."
    )
    epochs: Text | None = Field(
        default=None, description="With examples: the key of app.config that has the epochs. Default: epochs, or 1."
    )
    spread: Real = Field(
        default=0.0, ge=0, le=5, description="How much devices differ: sigma of the lognormal distribution of speeds."
    )
    trace: FileName | None = Field(
        default=None, description="A CSV file of measured devices, in place of seconds and spread."
    )
    drop_out: Real = Field(default=0.0, ge=0, lt=1, description="Share of trainings that a device abandons.")
    mbit: Real = Field(
        default=0.0, ge=0, le=10**6, description="Mbit/s of a typical device's connection. 0: transfers take no time."
    )
    eligible: tuple[Share, ...] | None = Field(
        default=None,
        min_length=24,
        max_length=24,
        description="Share of the devices that may train, for each hour of the day, beginning at midnight.",
    )
    rest_hours: Real = Field(default=0.0, ge=0, le=8760, description="Hours before a device is selected again.")


class ClientStateSettings(Part):
    """The settings for what a simulation keeps for single clients, such as private parameters."""

    storage: Literal["Memory", "Disk"] = Field(default="Memory", description="Disk: a file in the run's directory.")
    max_gb: Real = Field(
        default=2.0, gt=0, le=10**5, alias="maxGB", description="Limit for all clients' state together."
    )
    folders: Flag = Field(default=False, description="Each numbered client that is called gets a ctx.state_dir.")
    check: Flag = Field(default=True, description="Refuse a client that keeps state which would be lost.")
    write: tuple[Text, ...] = Field(default=(), description="Clients whose own last and best models are written.")


class SimulationSettings(Part):
    """The fields of simulation.yaml."""

    population: Integer | None = Field(
        default=None, ge=1, le=MAX_POPULATION, description="Virtual clients. Default: the silos of the manifest."
    )
    dataset: Text | None = Field(
        default=None, description="Name of each client's dataset, like digits-{client}-of-{population}."
    )
    data: dict[Text, FileName] | None = Field(
        default=None, description="Path of each dataset, by its name or by the pattern in `dataset`."
    )
    tables: dict[Text, dict[str, Any]] | None = Field(
        default=None, description="Settings for `umbel.read_table`, for entries of `data`."
    )
    central: Text | None = Field(
        default=None, description="Name of the dataset that has all clients' data, for the baseline `central`."
    )
    test: Text | None = Field(
        default=None, description="Name of a central test set, on which models are evaluated too."
    )
    metric_spread: Flag | None = Field(
        default=None, description="Record how metrics vary over the clients. Default: with 10 or more evaluators."
    )
    cohort: Integer | None = Field(
        default=None, ge=1, le=MAX_COHORT, description="Updates wanted in a round. Default: spec.rounds.updates."
    )
    evaluators: Integer | None = Field(
        default=None, ge=1, le=MAX_COHORT, description="Clients that evaluate. Default: all silos, or the cohort."
    )
    evaluator_seed: Integer | None = Field(
        default=None, ge=0, le=2**32 - 1, description="Seed that chooses the evaluators. Default: seed."
    )
    seed: Integer | None = Field(default=None, ge=0, le=2**32 - 1, description="Default: spec.seed.")
    device: Device = Field(default_factory=Device, description="How devices behave.")
    client_state: ClientStateSettings = Field(
        default_factory=ClientStateSettings, description="Where the clients' own state is kept."
    )
