apiVersion: v2
name: queen
description: A message broker that mirrors its queues to an S3-compatible bucket, exactly once
type: application
# `make package` sets both to the version of the binary.
version: 0.1.0
appVersion: 0.1.0
# The pods' preStop hook uses the sleep action.
kubeVersion: ">=1.30.0-0"
