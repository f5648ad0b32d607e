"""The assumptions from which energy and CO2e are estimated. They come from ``energy.yaml`` beside the manifest."""

from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Any

from pydantic import Field, PlainValidator, ValidationError
from pydantic_core import PydanticCustomError

from umbel.manifest.errors import Fault, JobError, kind, shown
from umbel.manifest.fields.scalars import Flag, Part, Real
from umbel.manifest.pydantic_errors import faults_of
from umbel.manifest.read import mapping

FILE = "energy.yaml"
MOST_GRAMS = 5000.0

# Source: Our World in Data, from Ember and the Energy Institute, 2024 or 2025 (CC BY 4.0).
# Grams of CO2e for each kWh, by the country's code in ISO 3166. WORLD and EU are means, weighted by generation.
GRIDS = {
    code: float(grams)
    for line in """
WORLD 458  EU 210
AE 468  AL 25  AM 212  AO 185  AR 346  AT 117  AU 525  AW 550  AZ 632  BA 571  BB 595  BD 696  BE 150  BF 562
BG 276  BH 902  BJ 584  BN 892  BO 481  BR 110  BS 653  BT 24  BW 851  BY 309  CA 191  CD 28  CG 716  CH 39
CI 405  CL 289  CM 226  CN 525  CO 187  CR 24  CU 643  CY 489  CZ 401  DE 330  DK 114  DO 537  DZ 633  EC 159
EE 319  EG 563  ES 154  ET 23  FI 57  FJ 278  FR 41  GA 523  GB 217  GE 146  GH 469  GN 181  GQ 644  GR 315
GT 301  GU 608  GY 645  HK 675  HN 322  HR 158  HU 163  ID 680  IE 257  IL 493  IN 670  IQ 683  IR 660  IS 28
IT 285  JM 563  JO 530  JP 477  KE 95  KG 153  KH 499  KP 341  KR 417  KW 635  KZ 805  LA 232  LB 390  LK 329
LT 138  LU 123  LV 139  LY 827  MA 596  MD 633  ME 264  MG 432  MK 441  ML 539  MM 503  MN 816  MR 512  MT 484
MU 642  MW 55  MX 474  MY 602  MZ 129  NA 49  NC 561  NG 456  NI 301  NL 254  NO 28  NP 24  NZ 93  OM 544
PA 221  PE 238  PG 514  PH 588  PK 347  PL 589  PR 655  PT 128  PY 25  QA 582  RO 251  RS 696  RU 450  RW 354
SA 692  SD 154  SE 35  SG 497  SI 183  SK 95  SN 540  SR 322  SV 139  SY 706  TH 546  TJ 73  TM 1306  TN 560
TR 475  TT 682  TW 633  TZ 345  UG 59  US 384  UY 80  UZ 1000  VE 86  VN 461  YE 592  ZA 699  ZM 120  ZW 384
""".strip().splitlines()
    for code, grams in (pair.split() for pair in line.split("  "))
}


def _grid(value: Any) -> str | float:
    if isinstance(value, str) and value in GRIDS:
        return value
    if isinstance(value, int | float) and not isinstance(value, bool) and 0 <= value <= MOST_GRAMS:
        return float(value)
    if isinstance(value, bool):
        fault = f"{shown(value)} is a boolean, as are yes, no, on and off in YAML"
        remedy = 'put it in quotes, like "NO"'
    else:
        fault = f"{shown(value)} is {'not a known grid' if isinstance(value, str | int | float) else kind(value)}"
        remedy = f"use a country code, such as DE, or g CO2e per kWh, at most {MOST_GRAMS:g}"
    raise PydanticCustomError("umbel", "{fault}; {remedy}", {"fault": fault, "remedy": remedy})


def _watts(default: float, description: str) -> Any:
    return Field(default=default, ge=0, le=10**6, description=description)


class Energy(Part):
    """The fields of energy.yaml."""

    client_watts: Real = _watts(100.0, "Power of a client's machine while it trains or evaluates, with its cooling.")
    idle_watts: Real = _watts(40.0, "Power of a client's machine while it waits within a round.")
    server_watts: Real = _watts(100.0, "Power of the server's machine.")
    pue: Real = Field(
        default=1.56, ge=1, le=10, description="Energy of the server's data center for each kWh of its machines."
    )
    kwh_per_gb: Real = Field(
        default=0.06, ge=0, le=1000, alias="kwhPerGB", description="Energy of the network for each GB."
    )
    grid: Annotated[str | float, PlainValidator(_grid)] = Field(
        default="WORLD", description="A country code, WORLD or EU, or g CO2e per kWh."
    )

    measure: Flag = Field(
        default=False, description="Also measure this machine while the job runs, with the package codecarbon."
    )

    @property
    def grams_per_kwh(self) -> float:
        return GRIDS[self.grid] if isinstance(self.grid, str) else self.grid


def read(file: Path) -> Energy:
    """Returns the assumptions in ``file``, and the defaults if there is no such file. Raises JobError."""
    try:
        return Energy.model_validate(mapping(file) if file.exists() else {})
    except ValidationError as error:
        found = faults_of(error, Energy)
        raise JobError([Fault(f"{file.name}: {fault.field}", fault.fault, fault.remedy) for fault in found]) from None


def read_for_run(file: Path) -> Energy:
    """Does the same as `read`. Also raises JobError if a run is to be measured, and the package for that is missing."""
    found = read(file)
    if found.measure and find_spec("codecarbon") is None:
        remedy = "install it with pip install codecarbon, or remove the field"
        raise JobError([Fault(f"{file.name}: measure", "needs the package codecarbon", remedy)])
    return found
