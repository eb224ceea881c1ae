package status

// WindowVanished reports that the bucket has lost the manifest of window k, which was committed
// recently. It only logs, because the problem in `queen status` comes from the replicated state.
func (r *Reporter) WindowVanished(queue string, k uint64) {
	r.log.Error().Str("queue", queue).Uint64("k", k).
		Msg("the bucket has lost a committed window; run `queen status`")
}
