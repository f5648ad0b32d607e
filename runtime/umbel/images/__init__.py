"""Builds the container image of a job, for `umbel build`. Begin with `recipe`.

recipe        writes a job's Containerfile, and chooses its base image
packages      finds the packages that a manifest's settings need
builder       builds, runs and pushes with docker, podman or buildah
credentials   keeps credentials and data out of the image
layers        searches a built image for files of the job's folder
architecture  checks for which processor the image is built
check         tries the image as a pod would, and compares the model with the server's memory
pinning       writes the image's digest into the manifest
requirements  in the image: installs what the job needs
probe         in the image: calls `initial`, and measures it
"""
