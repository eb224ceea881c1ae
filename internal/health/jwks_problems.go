package health

// jwksProblems names the nodes that cannot verify the identity provider's tokens yet.
func jwksProblems(reports []nodeReport) problemSet {
	problems := problemSet{}
	for _, r := range reports {
		if r.JWKS != "" {
			problems.addFinding(newProblem(CauseJWKSUnavailable, "Node %d: %.500s.", r.Node.ID, r.JWKS), r.Node.ID)
		}
	}
	return problems
}
