"""Compares two container images in their registry, for `umbel agent diff`. Start with `comparison`.

Images are untrusted. Their content is never executed or written to disk, and each blob is checked against its digest.
A layer that container engines could unpack in different ways is rejected.

report         the differences as lines for a terminal
text_diff      the unified diff of two texts, in bounded time
comparison     decides which layers have to be read, and finds what differs
layer_reader   downloads and caches layers
package_files  decides which changed files a package's line stands for
packages       identifies installed packages from a file list
filesystem     merges a stack of layers into one filesystem
layer          reads the entries of one layer
tar_format     a strict tar reader
image          reads an image's manifests and settings
registry       authenticates, and fetches by digest
http_client    sends requests with the agent's TLS and proxy settings
logins         finds the logins and certificates of podman and Docker
reference      the name of an image
"""
