"""Support for scikit-learn.

The adapter patches methods of the estimator that `train` gets. If `train` pickles it, the file names the functions and
attributes of those patches, such as `columns._note`. So these names have to stay.

Start with `adapter`.
"""
