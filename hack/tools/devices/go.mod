module umbel.dev/hack/tools/devices

go 1.27.0

require google.golang.org/protobuf v1.36.12
