package drbd

// These are exit codes of the fence-peer handler (drbd.conf(5), "handlers").
const (
	codePeerOutdated = 4
	// DRBD does not recognize this code, so a primary stays frozen and a secondary is not promoted.
	codeNoAnswer = 1
)

// FenceCode returns the exit code for DRBD's fence-peer handler. alone is true if this host may continue
// without its peer.
func FenceCode(alone bool) int {
	if alone {
		return codePeerOutdated
	}
	return codeNoAnswer
}
