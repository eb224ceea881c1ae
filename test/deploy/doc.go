// Package deploy tests the container image and the files in deploy/.
//
// `make deploy-files` runs the tests that only read those files. `make alerts` runs the alert rules in a
// real Prometheus. `make deploy-test` runs the image in the Docker of this environment, and installs the
// chart in a new namespace of kubectl's current cluster. That cluster needs a default storage class, and
// may have a single node.
package deploy
