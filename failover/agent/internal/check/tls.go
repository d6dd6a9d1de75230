package check

import (
	"crypto/tls"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/internal/pgconf"
)

// checkTLSFiles returns an error if a certificate or key is missing or unusable. A running server does not need it, but its next start does.
func (k *Keeper) checkTLSFiles() error {
	// postgres -C reports the files that cannot be read.
	settings, _ := k.deps.Server.FileSettings()
	if k.deps.StartCommand || pgconf.IsOn(settings["ssl_sni"]) { // The server may use other files.
		return nil
	}
	files := pgconf.TLSFiles(settings, k.deps.Server.DataDir())
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := unix.Access(files[name], unix.R_OK); err != nil {
			return fmt.Errorf("read %s %s: %w", name, files[name], err)
		}
	}
	if key := files["ssl_key_file"]; key != "" {
		return checkServerKey(files["ssl_cert_file"], key)
	}
	return nil
}

// certainlyUnusable matches the errors of crypto/tls with which OpenSSL agrees. OpenSSL knows more algorithms, and can
// decrypt a key.
var certainlyUnusable = regexp.MustCompile(`does not match public key|failed to find any PEM data`)

// checkServerKey finds the usual mistakes in the renewal of a certificate. After them, a reload keeps the old files.
func checkServerKey(certificate, key string) error {
	var info unix.Stat_t
	if err := unix.Stat(key, &info); err != nil {
		return fmt.Errorf("read ssl_key_file %s: %w", key, err)
	}
	if info.Mode&0o037 != 0 || info.Uid != 0 && info.Mode&0o040 != 0 {
		return fmt.Errorf("ssl_key_file %s has the mode %04o, but PostgreSQL requires 0600, or 0640 if root owns the file", key, info.Mode&0o777)
	}
	if _, err := tls.LoadX509KeyPair(certificate, key); err != nil && certainlyUnusable.MatchString(err.Error()) {
		return fmt.Errorf("load ssl_cert_file %s and ssl_key_file %s: %w", certificate, key, err)
	}
	return nil
}
