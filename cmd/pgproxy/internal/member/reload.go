package member

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/failover"
	"github.com/pgproxy/pgproxy/failover/agent"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/diagnosis"
	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/proxy"
)

// filePollInterval is how often the configuration file is checked for changes. A changed file is loaded only
// after it has stayed the same for two checks, because the writer may not have finished.
const filePollInterval = time.Second

// maxErrorText limits the configuration error that is reported to other members, in bytes. The pgproxy log
// has the full text.
const maxErrorText = 1000

// activeConfig is a configuration that is in effect on a member, with values derived from it. It is
// immutable.
type activeConfig struct {
	*configs.Config                       // the file, without what other hosts have published
	backends        []proxy.BackendConfig // the backends of the file and of the published hosts
	hostsEpoch      uint64                // the cluster.State.HostsEpoch that backends is based on, or hostsUnknown
	specs           []cluster.Spec        // backends in the form that the cluster state uses
	fingerprint     string                // text form of specs and the synchronous settings, for comparison between members
	maxClients      int                   // limit for the clients of an entry of clusters

	// Only the configuration of main, which is the whole file, has the remaining fields.
	keys     configs.Keys
	files    map[string]fileDigest // referenced files that a reload rereads, by configuration key
	compared compared

	passwords map[string][sha256.Size]byte // see digestPasswords
}

// fileDigest records the path and content hash of a file at the time the configuration was loaded.
type fileDigest struct {
	path    string
	content [sha256.Size]byte
}

// newActiveConfig returns the activeConfig of a whole file.
func newActiveConfig(cfg *configs.Config) *activeConfig {
	f := newClusterConfig(cfg)
	f.keys, f.files = configs.KeysOf(cfg), digestFiles(cfg)
	f.compared, f.passwords = newCompared(f), digestPasswords(cfg)
	return f
}

// newClusterConfig returns an activeConfig with the fields that a stack needs.
func newClusterConfig(cfg *configs.Config) *activeConfig {
	f := &activeConfig{Config: cfg}
	f.setBackends(cfg.Backends)
	if cfg.Partial() {
		f.hostsEpoch = hostsUnknown
	}
	return f
}

// setBackends sets the backends and the fields that are derived from them.
func (f *activeConfig) setBackends(backends []proxy.BackendConfig) {
	f.backends, f.specs = backends, nil
	if !f.HasMain() {
		f.specs = []cluster.Spec{} // nil would keep the backends that the cluster state has
	}
	for _, b := range backends {
		f.specs = append(f.specs, cluster.Spec{
			Name: b.Name, Address: b.Address, Weight: b.Weight, Agent: b.Agent, MaxConnections: b.MaxConnections, Storage: b.Storage,
			Preference: b.Preference(),
		})
	}
	// Omit Preference and Storage if they are unset, so that the fingerprint matches that of members of release 1.5.0.
	text := strings.ReplaceAll(fmt.Sprintf("%+v", f.specs), fmt.Sprintf(" Preference:%+v", cluster.Preference{}), "")
	f.fingerprint = strings.ReplaceAll(text, " Storage:}", "}") + f.Failover.Rule().Fingerprint()
}

// digestFiles hashes the files that every reload rereads, even if their paths are unchanged. It skips
// unreadable files, because the code that uses them reports the error.
func digestFiles(c *configs.Config) map[string]fileDigest {
	paths := referencedFiles(c)
	for i := range c.Clusters {
		for key, path := range referencedFiles(c.ForCluster(&c.Clusters[i])) {
			if path != paths[key] {
				paths["clusters["+c.Clusters[i].Name+"]."+key] = path
			}
		}
	}
	read := make(map[string]fileDigest)
	for key, path := range paths {
		if content, err := inputlimit.ReadFile(path, inputlimit.MaxFile); err == nil {
			read[key] = fileDigest{path, sha256.Sum256(content)}
		}
	}
	return read
}

// referencedFiles returns the paths of the files that a reload rereads, by configuration key.
func referencedFiles(c *configs.Config) map[string]string {
	paths := map[string]string{
		"auth.hba_file": c.Auth.HBAFile, "auth.ident_file": c.Auth.IdentFile, "auth.password_file": c.Auth.PasswordFile, "auth.user_file": c.Auth.UserFile,
		"monitor.password_file": c.Monitor.PasswordFile, "pcp.token_file": c.PCP.TokenFile, "pcp.pgpool.users_file": c.PCP.Pgpool.UsersFile,
		"listen.tls.cert_file": c.Listen.TLS.CertFile, "listen.tls.key_file": c.Listen.TLS.KeyFile, "listen.tls.client_ca_file": c.Listen.TLS.ClientCAFile,
		"listen.tls.ca_secret_file": c.Listen.TLS.CASecretFile,
		"backend_tls.cert_file":     c.BackendTLS.CertFile, "backend_tls.key_file": c.BackendTLS.KeyFile, "backend_tls.ca_file": c.BackendTLS.CAFile,
	}
	if p := c.Failover.Patroni; p != nil {
		paths["failover.patroni.password_file"] = p.PasswordFile
	}
	if c.Watchdog != nil {
		paths["watchdog.secret_file"] = c.Watchdog.SecretFile
	}
	if c.Agent != nil {
		paths["agent.replication.password_file"] = c.Agent.Replication.PasswordFile
	}
	for i, r := range c.Routes {
		if r.PasswordFile != "" {
			paths[fmt.Sprintf("routes[%d].password_file", i)] = r.PasswordFile
		}
	}
	return paths
}

// managedBackend returns the name of the backend that this member's agent manages, or "" if there is none.
// The agent keeps that name until pgproxy restarts.
func (f *activeConfig) managedBackend() string {
	i := slices.IndexFunc(f.specs, func(s cluster.Spec) bool { return s.Agent == f.Name })
	if f.Agent == nil || i < 0 {
		return ""
	}
	return f.specs[i].Name
}

// replicationAddress returns the replication_address of a backend, or "" if it has none.
func (f *activeConfig) replicationAddress(backend string) string {
	if i := slices.IndexFunc(f.backends, func(b proxy.BackendConfig) bool { return b.Name == backend }); i >= 0 {
		return f.backends[i].ReplicationAddress
	}
	return ""
}

// rewritten returns the keys whose files have the same path as in old but different content.
func (f *activeConfig) rewritten(old *activeConfig) []string {
	var keys []string
	for key, file := range f.files {
		if before := old.files[key]; before.path == file.path && before.content != file.content {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// afterReload returns the configuration that is in effect after next is loaded. Keys that need a restart keep
// their values from f.
func (f *activeConfig) afterReload(next *configs.Config) *activeConfig {
	n := newActiveConfig(configs.AfterReload(f.Config, next))
	if agent, ok := f.keys["agent"]; ok {
		n.keys["agent"] = agent // the agent keeps managing the backend that it was started with
	}
	return n
}

func (f *activeConfig) proxy() proxy.Config {
	return proxy.Config{
		Listen: f.Listen, Auth: f.Auth, BackendTLS: f.BackendTLS, Monitor: f.Monitor,
		Pool: f.Pool, Balance: f.Balance, Hold: f.Hold, Limits: f.Limits,
		Routes: f.Routes, Unrouted: f.Unrouted, NoMain: !f.HasMain(), MaxClients: f.maxClients,
		Member: f.Name, ReadAddresses: readAddresses(f.Config),
		LogConnections: f.Log.Connections, LogSlow: f.Log.Slow, OwnRoles: ownRoles(f.Config),
	}
}

// ownRoles returns the roles that pgproxy itself connects as.
func ownRoles(c *configs.Config) []string {
	roles := []string{c.Monitor.User}
	if c.Agent != nil {
		roles = append(roles, c.Agent.Replication.User)
	}
	return roles
}

func (f *activeConfig) failover() failover.Settings {
	return failover.Settings{
		Self: f.Name, Backends: f.specs, HostsEpoch: f.hostsEpoch, Config: f.fingerprint, Retries: f.Health.Retries,
		Interval: f.Health.Interval, Timeout: f.Health.Timeout, Drain: f.Hold.Drain, Lease: f.Timers().Lease(),
	}
}

func (f *activeConfig) agent() agent.Bounds {
	return agent.Bounds{
		FenceAfter: f.Failover.FenceAfter, StartWait: f.Failover.StartWait, RestartWait: f.Failover.RestartWait,
		SlotKeep: uint64(f.Failover.SlotKeep), Synchronous: f.Failover.Synchronous.Required(), Lease: f.Timers().Lease(),
		AutoSynchronous: f.Failover.AutoSynchronous(), RestartAfterUpdate: f.Failover.RestartAfterUpdate,
	}
}

// configure activates a validated configuration. It applies either all of it or nothing, by running every
// step that can fail first.
func (m *member) configure(next *configs.Config) (pcp.Reloaded, error) {
	m.clusters.reconfiguring.Lock()
	defer m.clusters.reconfiguring.Unlock()
	old := m.runningAfterUpgrade()
	if was, is := old.managedBackend(), newActiveConfig(next).managedBackend(); was != is && was != "" && is != "" {
		return pcp.Reloaded{}, fmt.Errorf("backends: a reload cannot rename this host's server from %s to %s; change the files of all members and restart each pgproxy", was, is)
	}
	now := m.main.completed(old.afterReload(next))
	held, err := readSecrets(now.Config)
	if err != nil {
		return pcp.Reloaded{}, err
	}
	useCertificate, err := m.issuer.prepare(now.Config)
	if err != nil {
		return pcp.Reloaded{}, err
	}
	useMain, err := m.main.prepareReload(now)
	if err != nil {
		return pcp.Reloaded{}, err
	}
	clusters, err := m.clusters.prepare(now.Config)
	if err != nil {
		return pcp.Reloaded{}, err
	}
	useSecrets, err := m.prepareSecrets(held)
	if err != nil {
		return pcp.Reloaded{}, err
	}
	useAddresses, err := m.prepareAddresses(now.Config) // this must be the last step that can fail
	if err != nil {
		return pcp.Reloaded{}, err
	}

	clusters.begin()
	clusters.awaitAdded()
	useCertificate() // The rules of useMain may need the certificate.
	useMain()
	useAddresses()
	clusters.finish()
	useSecrets()
	m.level.Set(slogLevel(now.Log.Level))
	changed, restart := configs.Differ(old.keys, configs.KeysOf(next))
	return pcp.Reloaded{
		Changed: append(configs.Explain(old.Config, next, changed), now.rewritten(old)...), Restart: restart,
		Differs: m.main.backendsDiffer(), Config: now.fingerprint,
	}, nil
}

// reloader reloads a member's configuration file on SIGHUP, on pgproxy reload, and when the file changes. It
// also applies the shared configuration.
type reloader struct {
	member   *member
	path     string
	hangup   <-chan os.Signal
	requests chan chan<- reloadResult
	success  prometheus.Gauge
	log      *slog.Logger

	// Only the goroutine that calls Run uses the remaining fields.
	lastAutomatic pcp.Reloaded      // Before and At of the last automatic reload, for pgproxy reload to show
	lastStamp     fileStamp         // modification time and size at the last poll
	lastDigest    [sha256.Size]byte // hash of the content that was last read, whether or not it was valid
}

// reloadResult is the result of one reload.
type reloadResult struct {
	done pcp.Reloaded
	err  error
}

// fileStamp holds the file attributes that reveal a write.
type fileStamp struct {
	mtime time.Time
	size  int64
}

// newReloader returns a reloader for m, which was created from f.
func newReloader(m *member, f *ConfigFile, hangup <-chan os.Signal) *reloader {
	return &reloader{
		member: m, path: f.Name, hangup: hangup, requests: make(chan chan<- reloadResult, 1), success: m.reloadSuccess, log: m.log,
		lastDigest: sha256.Sum256(f.data),
	}
}

// Run handles reloads until ctx is canceled.
func (r *reloader) Run(ctx context.Context) error {
	look := time.NewTicker(filePollInterval)
	defer look.Stop()
	for ready := r.member.main.watchdog.Ready(); ; {
		changed := r.member.main.watchdog.Changed()
		r.followShared(ctx)
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-ready:
			ready = nil
		case <-r.hangup:
			if done, _ := r.reload(); len(done.Changed) > 0 { // reload has already logged any error
				r.lastAutomatic = pcp.Reloaded{}
			}
		case reply := <-r.requests:
			done, err := r.reload()
			done.Before, done.At = r.lastAutomatic.Before, r.lastAutomatic.At
			if len(done.Changed) > 0 {
				r.lastAutomatic = pcp.Reloaded{}
			}
			reply <- reloadResult{done, err}
		case <-look.C:
			if r.changed() {
				if done, err := r.reload(); err == nil {
					r.lastAutomatic = pcp.Reloaded{Before: done.Changed, At: time.Now()}
				}
			}
		}
	}
}

// request triggers a reload and waits for its result. If ctx ends first, the files are reloaded all the same: either
// this request or another one is then waiting in r.requests, or has begun.
func (r *reloader) request(ctx context.Context) (pcp.Reloaded, error) {
	reply := make(chan reloadResult, 1)
	select {
	case r.requests <- reply:
	case <-ctx.Done():
		return pcp.Reloaded{}, ctx.Err()
	}
	select {
	case o := <-reply:
		return o.done, o.err
	case <-ctx.Done():
		return pcp.Reloaded{}, ctx.Err()
	}
}

// changed reports whether the file's content differs from what was last read and the file has not been
// written to since the previous poll.
func (r *reloader) changed() bool {
	info, err := os.Stat(r.path)
	if err != nil {
		return false // the file may be briefly missing while it is replaced
	}
	now := fileStamp{info.ModTime(), info.Size()}
	if now != r.lastStamp {
		r.lastStamp = now
		return false
	}
	data, err := readConfigText(r.path)
	return err == nil && sha256.Sum256(data) != r.lastDigest
}

// reload reads, validates and activates the configuration file, and logs the result.
func (r *reloader) reload() (pcp.Reloaded, error) {
	done, err := r.readAndConfigure()
	if err != nil {
		r.success.Set(0)
		fault := strings.ReplaceAll(err.Error(), "\n", "; ")
		fault = strings.ToValidUTF8(fault[:min(len(fault), maxErrorText)], "")
		r.member.fileError.Store(&fault)
		r.member.fileStatusChanged.Notify()
		r.member.main.watchdog.Nudge()
		for _, line := range strings.Split(err.Error(), "\n") {
			r.log.Error("configuration not reloaded, the old one stays in effect", "fault", line)
		}
		return done, err
	}
	r.success.Set(1)
	r.member.fileError.Store(nil)
	keys := strings.Join(done.Restart, ", ")
	r.member.restartKeys.Store(&keys)
	r.member.fileStatusChanged.Notify()
	r.log.Info("configuration reloaded", "file", r.path, "changed", strings.Join(done.Changed, ", "))
	if len(done.Restart) > 0 {
		r.log.Warn("some changed keys take effect only after a restart", "keys", strings.Join(done.Restart, " "))
	}
	return done, nil
}

// readAndConfigure reads the configuration file and activates it if it has no errors.
func (r *reloader) readAndConfigure() (pcp.Reloaded, error) {
	f, err := ReadConfig(r.path)
	if err != nil {
		return pcp.Reloaded{}, err
	}
	r.lastDigest = sha256.Sum256(f.data)
	if len(f.Faults) > 0 {
		return pcp.Reloaded{}, f.Faults
	}
	for _, w := range f.Warnings {
		r.log.Warn(w.Error())
	}
	return r.activate(f, r.member.sharedDocument())
}

// reload implements the reload command of the operator API.
func (m *member) reload(ctx context.Context) (pcp.Reloaded, error) {
	if m.reloader == nil {
		return pcp.Reloaded{}, errors.New("this member has no configuration file")
	}
	return m.reloader.request(ctx)
}

// runningConfig returns the digests of the active configuration and the current warnings, for pgproxy check.
func (m *member) runningConfig() pcp.Running {
	r := pcp.Running{Member: m.cfg.Name, Keys: m.running().keys, Format: m.main.watchdog.State().Format}
	if m.reloader != nil {
		r.File = m.reloader.path
	}
	r.Notices, r.Notes = append(m.main.notices(), m.main.watchdog.SlowDevices()...), m.main.lossNotes()
	for _, f := range diagnosis.OpenAccess(m.sharedDocument(), m.openKeys()) {
		r.Notes = append(r.Notes, f.Text)
	}
	if m.agent != nil {
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout/2)
		defer cancel()
		r.Notices = append(r.Notices, m.agent.Lacks(ctx)...)
		for _, line := range m.agent.Weaknesses(ctx) {
			if !slices.Contains(r.Notices, line) {
				r.Notices = append(r.Notices, line)
			}
		}
	}
	for _, s := range m.clusters.stacks() {
		r.Notices = append(r.Notices, prefixed(NoticePrefix+s.name, s.notices())...)
	}
	return r
}

// notices returns the cluster's problems, and the missing setup that its sessions have revealed.
func (s *stack) notices() []string {
	var all []string
	for _, f := range diagnosis.Recorded(s.watchdog.State(), time.Now()) {
		if !f.Note {
			all = append(all, problemLine(f.Backend, f.Member, pcp.Brief(f.Text)))
		}
	}
	all = slices.Concat(all, s.exclusionNotices(), s.patroniNotices())
	if failure := s.failure.Load(); failure != nil {
		all = append(all, *failure)
	}
	if !s.cfg.Witness() {
		all = append(all, s.upstream.Notices()...)
	}
	return all
}
