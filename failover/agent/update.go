package agent

import (
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pgproxy/pgproxy/failover/agent/internal/datadir"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/pgconf"
)

// checkTLSFiles returns an error if a certificate or key is missing or unusable. A running server does not need it, but its next start does.
func (a *Agent) checkTLSFiles() error {
	// postgres -C reports the files that cannot be read.
	settings, _ := a.server.FileSettings()
	if a.cfg.StartCommand != "" || pgconf.IsOn(settings["ssl_sni"]) { // The server may use other files.
		return nil
	}
	files := pgconf.TLSFiles(settings, a.server.DataDir())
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

// checkUpdate returns an error if the server would not start with its new program. It opens no session, because the old
// program may be unable to load session_preload_libraries.
func (a *Agent) checkUpdate(ctx context.Context) error {
	if err := a.checkStartFiles(ctx, a.server.Conn); err != nil {
		return err
	}
	return a.server.CheckRestart(ctx)
}

// updateLimits implements update.Deps.Limits.
func (a *Agent) updateLimits(ctx context.Context, configured bool) (all []cluster.Limit, err error) {
	if configured {
		host, err := a.server.Startup()
		if err != nil {
			return nil, err
		}
		return a.restartLimits(ctx, a.server.Conn, slices.Concat(a.server.ConfigOption(), host.Options))
	}
	running, err := queryLimits(ctx, a.server.Conn)
	if err != nil {
		return nil, err
	}
	for i, l := range datadir.StandbyLimits {
		all = append(all, cluster.Limit{Name: l.Name, Running: running[i]})
	}
	return all, nil
}
