"""Inputs for a job's energy and CO2e estimates: power draw, network energy and national grid intensities."""
