package public

// These functions return the public form of a problem's detail, which must not be empty. They hide a detail that
// does not have the expected form. The table in package diagnosis chooses one for each kind of problem.
var (
	Name      = oneOf("NAME")
	Path      = oneOf("PATH")
	PathUntil = oneOf("PATH until TIME", "a CA in PATH until TIME")
	Timeline  = oneOf("NUMBER")
	Minutes   = oneOf("NUMBER minutes")
	WALFile   = matching(`[0-9A-F]{8,24}(?:\.[0-9A-F]{8})?(?:\.history|\.partial|\.backup)?`)
	Keys      = listOf(`[a-z_]+(?:\.[a-z_]+|\[\d+\])*`) // keys of pgproxy.yaml
	Settings  = listOf(`[a-z_][a-z0-9_.]*`)             // names of PostgreSQL settings
)

// Always returns a function that replaces every detail with replacement.
func Always(replacement string) func(string) string { return always(replacement) }
