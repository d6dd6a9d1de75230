package leave

import (
	"os"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/internal/host/secretfile"
	"github.com/pgproxy/pgproxy/internal/joining/founding"
)

// cloudInitSecret is the file in the manual's example for cloud-init. Release 1.5.0 has not recorded it in host.FormSecretRecord.
const cloudInitSecret = "/root/form.secret"

// keyFiles returns the files on this host with which it could join again. The token counts, because it can create a join token.
// The result also has the secret of the CA, with which the host could pose as the cluster.
func (l *leaving) keyFiles() []string {
	candidates := append(hostfs.Glob(host.ConfigDirectory, "*"), hostfs.ReadText(host.FormSecretRecord), cloudInitSecret)
	return filesWithKeys(candidates, l.cfg.Listen.TLS.CASecretFile, l.cfg.PCP.TokenFile, l.cfg.Watchdog.SecretFile)
}

// filesWithKeys returns the candidates that have a key of the files in originals, or the secret from which pgproxy form
// has derived one. The originals come last, so that a repeated command can still recognize the others. The paths have no
// symbolic links.
func filesWithKeys(candidates []string, originals ...string) (found []string) {
	var keys, last []string
	for _, path := range originals {
		if own := keysIn(hostfs.Resolved(path)); len(own) > 0 {
			keys, last = append(keys, own...), append(last, hostfs.Resolved(path))
		}
	}
	admits := func(key string) bool {
		derived, err := founding.ClusterSecret(key)
		return slices.Contains(keys, key) || err == nil && slices.Contains(keys, derived)
	}
	for _, path := range candidates {
		path = hostfs.Resolved(path)
		if !slices.Contains(last, path) && !slices.Contains(found, path) && slices.ContainsFunc(keysIn(path), admits) {
			found = append(found, path)
		}
	}
	return append(found, slices.Compact(last)...)
}

// keysIn returns the keys in a file. It returns nil unless path is a regular file with the one or two lines of a secret file.
func keysIn(path string) (keys []string) {
	if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() || info.Size() > inputlimit.MaxFile {
		return nil
	}
	for line := range strings.Lines(hostfs.ReadText(path)) {
		if key := secretfile.Trim(line); key != "" {
			keys = append(keys, key)
		}
	}
	if len(keys) > 2 {
		return nil
	}
	return keys
}
