package lake

type LifecycleRule = lifecycleRule
