"""Compares two container images in their registry, for `umbel agent diff`. Start with `comparison`.

Images are untrusted. Their content is never executed or written to disk, and each blob is checked against its digest.
Anything that a container engine might interpret differently is rejected or reported, never skipped.

report      the differences as lines for a terminal
text_diff   the unified diff of two texts, in bounded time
comparison  decides which layers have to be read, and finds what differs
packages    identifies installed packages from a file list
filesystem  merges a stack of layers into one filesystem
layer       reads the entries of one layer
image       reads an image's manifests and settings
registry    fetches by digest
logins      finds the logins and certificates of podman and Docker
reference   the name of an image
"""
