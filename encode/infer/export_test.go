package infer

import (
	"queen/encode/ordered"
	"queen/encode/shape"
)

// surveyMemory is the memory of a survey in bytes, if each name is as long as a path may be.
const surveyMemory = (maxTopNames+(levels-1)*maxNestedNames)*560 + shape.Memory

// Memory returns the peak memory of Extend in bytes, without the listing and rows.Memory.
func Memory(workers int) int64 { return int64(ordered.MaxPending(workers)+2) * surveyMemory }
