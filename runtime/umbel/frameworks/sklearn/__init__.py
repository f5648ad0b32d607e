"""Support for scikit-learn."""
