// Package deploy tests the Dockerfile and the files in deploy/ without a container engine.
//
// Docker Compose and a Kubernetes control plane interpret the files. The tests take the place of
// the container runtime: they start each program in a root directory and a network namespace of its
// own, with the user, environment and volumes that the files specify. Run `make deploy-test`.
package deploy
