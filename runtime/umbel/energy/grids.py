"""How much CO2e a kWh of electricity causes, by country."""

from __future__ import annotations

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
