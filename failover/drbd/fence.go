package drbd

// These are exit codes of the fence-peer handler (drbd.conf(5), "handlers").
const (
	codePeerOutdated = 4
	codeNoAnswer     = 1 // unknown to DRBD, so a primary stays frozen and a secondary is not promoted
)

// FenceCode returns the exit code of the fence-peer handler for a result of MayGoAlone.
func FenceCode(alone bool) int {
	if alone {
		return codePeerOutdated
	}
	return codeNoAnswer
}
