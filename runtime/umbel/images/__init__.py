"""Builds the container image of a job, for `umbel build` and `umbel submit`. Start with `building`.

building      the steps of a build, and whether one is needed
code_layer    after an edit of the code, builds only the last layer
settings      the options of a build, and which of them the next build reuses
notes         records the inputs of the last build
cache         stores the lists of layers' files, and what `code_layer` builds on
recipe        writes a job's Containerfile
base          chooses the base image
packages      finds the packages that a manifest's settings need
selection     decides which files of the job's folder go into the image
allowlist     the files that go in by default
datasets      the files that never go in
results       recognizes job models, records and reports
credentials   refuses credentials and tables among the selected files
left_out      lists the files that stay out, and says how to add them
workspace     copies the selected files for the builder
context       reads ignore files and the sources of COPY
layers        searches a built image for files of the job's folder
architecture  checks the image's CPU architecture
check         runs the image as a pod would, and checks that the model fits the server's memory
repository    names the repository, and pushes with a unique tag
pinning       writes the image's digest into the manifest
builder       builds, runs and pushes with docker, podman or buildah
requirements  in the image: installs what the job needs
probe         in the image: calls `initial`, and measures it
contents      in the image: lists the job's files
staging       in the image: sorts the weights and the job's files into layers
"""
