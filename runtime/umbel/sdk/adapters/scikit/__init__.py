"""Parts of the adapter for scikit-learn: scalers of the pooled data, and silos that lack a class."""
