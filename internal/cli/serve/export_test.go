package serve

var Abort = abort
