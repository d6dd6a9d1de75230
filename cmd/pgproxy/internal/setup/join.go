package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
	"github.com/pgproxy/pgproxy/watchdog/vip"
)

// Join implements pgproxy join.
type Join struct {
	dialog.Dialog
	Member string // host or host:port of any member
	Token  string
	Server host.ServerFlags
	Role   Role
}

// Role holds the options of pgproxy join that end up in the configuration file.
type Role struct {
	Name             string
	Address          string // empty for the address that leads to the member's server
	Site             string // empty in a cluster without sites
	VIP              string // virtual IP of that site; empty to inherit those of a member at the same site
	Witness          bool
	Weight           int
	FailoverPriority int
	Synchronous      bool
}

// entry returns the entry of backends for a server at the given address.
func (r Role) entry(address string) mapping {
	m := mapping{}.with("name", r.Name).with("address", address).with("agent", r.Name).with("weight", r.Weight)
	if r.FailoverPriority != 1 {
		m = m.with("failover_priority", r.FailoverPriority)
	}
	if !r.Synchronous {
		m = m.with("synchronous", false)
	}
	return m
}

// Validate returns an error if a configuration file could not have these values.
func (r Role) Validate() error {
	member := mapping{}.with("name", r.Name).with("address", "192.0.2.1:9000")
	text := render(joinHeader, mapping{}.with("name", r.Name).with("site", r.Site).with("backends", []mapping{r.entry("192.0.2.1:5432")}).with("agent.data_directory", "/data").
		with("watchdog.listen", "*:9000").with("watchdog.secret_file", host.SecretFile).with("watchdog.members", []mapping{member}))
	if faults := configs.Parse(host.ConfigFile, []byte(text)).Faults; len(faults) > 0 {
		return fmt.Errorf("invalid option: %s: %s", faults[0].Path, faults[0].Message)
	}
	return nil
}

// joinProgress is the content of host.JoinFile.
type joinProgress struct {
	Key  string // identifies this host to the cluster, so that it can use its token again
	Role Role
	// Unused is the data directory in which the catalogs had no user data, and Settings holds its values of
	// hostSettings. Neither can be read again once the directory has been renamed.
	Unused   string
	Settings map[string]string
	Renamed  string // new name of that directory
	host.Delivery
	Adopted  bool // the local server was a standby already, and needs no copy
	InPlace  bool // the copy goes directly into the empty directories
	Prepared bool // all files have been written, so the data directory now belongs to the cluster
}

func (p *joinProgress) save() error {
	data, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return hostfs.WriteFile(host.JoinFile, data, hostfs.Owner{}, 0o600)
}

// joining is the state of one run of pgproxy join.
type joining struct {
	*Join
	client   *invite.Client
	progress joinProgress
	host     newcomer
	server   *host.Server // nil for a witness
	adopted  *adoption    // nil unless the local server is a standby already
	owner    hostfs.Owner
	files    delivery
	warnings []string // shown in the plan, and again at the end
	// syncNames is Needs.SyncNames if this run has made the plan. The standbys that it names may not be connected.
	syncNames string
}

// Run adds this host to the cluster, or continues an interrupted attempt.
func (c *Join) Run(ctx context.Context) error {
	ctx = c.ReportingWaits(ctx)
	client, err := invite.NewClient(c.Member, c.Token)
	if err != nil {
		return err
	}
	unlock, err := host.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	return c.run(ctx, client)
}

// run is like Run, for a caller that has the lock. It ignores Member and Token.
func (c *Join) run(ctx context.Context, client *invite.Client) error {
	j := &joining{Join: c, client: client}
	err := j.loadProgress()
	if err != nil {
		return err
	}
	plan := dialog.Plan{Heading: "This host has already been prepared as " + c.Role.Name + ". The remaining steps are:"}
	if !j.progress.Prepared {
		if plan, err = j.preparation(ctx); err != nil {
			return err
		}
	}
	plan.Add(host.StartService(responds), dialog.Step{Title: "Become a member of the cluster", Do: j.enter, Reached: j.isMember})
	if j.progress.Adopted {
		plan.Add(dialog.Step{Title: "Wait until the cluster uses the standby", Do: j.awaitStandby, Reached: hasData})
	} else if !c.Role.Witness {
		plan.Add(dialog.Step{Title: "Copy the primary, and wait until the new standby streams", Do: j.awaitStandby, Reached: hasData})
	}
	if err := c.Dialog.Run(ctx, plan); err != nil || c.DryRun {
		return err
	}
	if err := forgetPromise(); err != nil {
		return err
	}
	c.Conclude("\n%s has joined the cluster. To see the cluster, run: sudo pgproxy status\n", c.Role.Name)
	if p, err := j.currentCluster(ctx); err != nil {
		c.Printf("Warning: cannot tell which losses the cluster survives: %v\n", err)
	} else if text := survival(p, c.Role.Name, c.Role.Witness); text != "" {
		c.Printf("%s\n", text)
	}
	for _, warning := range j.warnings {
		c.Printf("%s\n", warning)
	}
	return nil
}

// loadProgress reads the record of an earlier run. Without one, the host must not belong to a cluster.
func (j *joining) loadProgress() error {
	if hostfs.Exists(host.LeavingFile) {
		return host.ErrLeaving
	}
	data, err := hostfs.CallAs(hostfs.Controller(host.JoinFile), os.ReadFile, host.JoinFile)
	if err == nil {
		err = json.Unmarshal(data, &j.progress)
	}
	resumes := err == nil && j.progress.Prepared == hostfs.Exists(host.ConfigFile) || err == nil && strings.HasPrefix(hostfs.ReadText(host.ConfigFile), joinHeader)
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("read %s: %w", host.JoinFile, err)
	case resumes && j.progress.Prepared && j.progress.Role != j.Role:
		return fmt.Errorf("this host was prepared as %s with other options; repeat the command with those, or undo it with pgproxy leave", j.progress.Role.Name)
	case resumes:
		return nil
	case hostfs.Exists(host.ConfigFile):
		return fmt.Errorf("this host already has %s; if it belongs to a cluster, run pgproxy leave first, and otherwise move the file away", host.ConfigFile)
	case !hostfs.IsEmptyDirectory(host.StateDirectory):
		return fmt.Errorf("%s holds the state of an earlier cluster; stop pgproxy and move the directory away", host.StateDirectory)
	}
	j.progress = joinProgress{Key: invite.NewHostKey()}
	return nil
}

// identity describes this host to the cluster.
func (j *joining) identity() invite.Host {
	h := invite.Host{Name: j.Role.Name, Key: j.progress.Key, Witness: j.Role.Witness, KeepsHBABlock: true}
	if _, port, _ := net.SplitHostPort(j.client.Address()); len(j.host.members) > 0 {
		h.Address = net.JoinHostPort(j.host.members[0].String(), port)
	}
	return h
}

// inspectHost finds this host's networks and server.
func (j *joining) inspectHost(ctx context.Context) (err error) {
	h := &j.host
	h.name, h.site, h.witness = j.Role.Name, j.Role.Site, j.Role.Witness
	if h.lifetimes, err = localLifetimes(); err != nil {
		return err
	}
	if h.networks, err = localNetworks(); err != nil || h.witness {
		return err
	}
	if j.server, err = host.FindServer(ctx, j.Server); err != nil {
		return fmt.Errorf("%w; a host without a server joins with --witness", err)
	}
	s := j.server
	if err := errors.Join(j.Server.CheckManagers(ctx), s.CheckPrograms()); err != nil {
		return err
	}
	j.owner = s.Owner
	if port, err := strconv.Atoi(j.progress.Settings["port"]); err == nil && j.progress.Unused == s.DataDirectory && hostfs.IsEmptyDirectory(s.DataDirectory) {
		s.SetSocket(port, j.progress.Settings["unix_socket_directories"])
	}
	if h.agent = agentKeys(s); s.StartFile != "" {
		h.agent = h.agent.with("log_file", s.LogFile)
	}
	if j.progress.Adopted = s.IsStandby(); j.progress.Adopted {
		j.progress.Unused, j.progress.Settings = "", ownSettings(ctx, s)
		awaitStreaming(ctx, s)
		return nil
	}
	if j.progress.Unused == s.DataDirectory && !s.Running(ctx) {
		return j.checkStillUnused()
	}
	j.progress.Unused, j.progress.Settings = "", ownSettings(ctx, s)
	return checkUnused(ctx, s)
}

// checkStillUnused checks the files of the stopped server, in case a client has written since it was examined.
func (j *joining) checkStillUnused() error {
	if hostfs.IsEmptyDirectory(j.server.DataDirectory) {
		return nil
	}
	return refuseData(j.server, checkUnusedFiles(j.server))
}

// inspectCluster checks that the host fits the cluster, without using the token. It returns notes for the plan.
func (j *joining) inspectCluster(ctx context.Context) (p *invite.Preview, notes []string, err error) {
	if p, err = whenAvailable(ctx, func() (*invite.Preview, error) { return j.client.Preview(ctx, j.identity()) }); err != nil {
		return nil, nil, err
	}
	h, major := &j.host, 0
	if err := h.findAddresses(j.Role.Address, j.client.Address(), p, sourceFor); err != nil {
		return nil, nil, err
	}
	if s := j.server; s != nil {
		at := func(ip netip.Addr) string { return net.JoinHostPort(ip.String(), strconv.Itoa(s.Port)) }
		if major, h.backend = s.Version, j.Role.entry(at(h.address)); h.replication.IsValid() {
			h.backend = h.backend.with("replication_address", at(h.replication))
		}
	}
	for _, address := range append([]netip.Addr{h.address}, h.members...) {
		if err := checkPlace(p, h.name, address, major); err != nil {
			return nil, nil, err
		}
	}
	if j.warnings, err = h.checkAddresses(p, sourceFor); err != nil {
		return nil, nil, err
	}
	if err := j.inspectSite(ctx, p); err != nil {
		return nil, nil, err
	}
	for _, f := range p.Withheld {
		if !hostfs.Exists(f.Path) {
			return nil, nil, fmt.Errorf("%s of %s is valid only for that host; install one for this host as %s", f.Key, p.Member, f.Path)
		}
	}
	if s := j.server; s != nil && !j.progress.Adopted && p.OSUser != "" && p.OSUser != s.User {
		return nil, nil, fmt.Errorf("the server of %s runs as the user %s, and its rules for local logins will apply here, but this host's would run as %s; "+
			"create that user, and name it with --os-user", p.Member, p.OSUser, s.User)
	}
	if notes, err = j.checkLogins(ctx, p); err != nil || j.server == nil {
		return p, notes, err
	}
	closed, err := j.inspectPorts(ctx, p)
	if err != nil {
		return nil, nil, err
	}
	j.warnings = append(j.warnings, closed...)
	for _, address := range p.VIPs {
		if p.VIPSites[address] == h.site && h.deviceFor(vip.Config{Address: address}) == "" {
			notes = append(notes, "This host is not in the subnet of the virtual IP "+address+", and will never announce it.")
		}
	}
	if cert := j.progress.Settings["ssl_cert_file"]; cert != "" && p.ServerFiles["listen.tls.cert_file"] != "" {
		notes = append(notes, uncoveredNotes(j.owner, hostfs.AbsoluteFrom(j.server.DataDirectory, cert), h.clientVIPs(p))...)
	}
	if file := j.blockFile(p); file != "" && !hostfs.IsWithin(file, j.server.DataDirectory) {
		if err := checkEditable(ctx, j.server, file); err != nil {
			return nil, nil, err
		}
	}
	if err := errors.Join(j.server.FindVolumes(slices.Collect(maps.Keys(p.Needs.Tablespaces))...), j.server.CheckVolumes()); err != nil {
		return nil, nil, err
	}
	if j.progress.Adopted {
		j.adopted, err = j.inspectStandby(ctx, p)
	} else if j.progress.InPlace, err = checkRoom(ctx, j.server, p.Needs); j.progress.InPlace {
		notes = append(notes, "The copy goes directly into the empty directories, because none can be made next to them. A later rebuild will need pgproxy recover --in-place.")
	}
	notes = append(notes, collationNotes(ctx, j.server, p.Needs.Collations)...)
	return p, notes, errors.Join(err, checkLocales(ctx, p.Needs.Locales...), checkLibraries(j.server, p.Needs.Libraries), checkExtensions(j.server, p.Needs.Extensions),
		checkSharedNeeds(ctx, j.server, p.Needs.Shared))
}

// blockFile returns the path of the local server's HBA file if that is going to have pgproxy's block, and otherwise "".
func (j *joining) blockFile(p *invite.Preview) string {
	if !p.HBABlock {
		return ""
	}
	if file := j.progress.Settings["hba_file"]; file != "" {
		return hostfs.AbsoluteFrom(j.server.DataDirectory, file)
	}
	return filepath.Join(filepath.Dir(j.server.ConfigFile), "pg_hba.conf")
}

// preparation checks the host and the cluster, and returns the steps that precede the start of the service.
func (j *joining) preparation(ctx context.Context) (dialog.Plan, error) {
	if err := j.inspectHost(ctx); err != nil {
		return dialog.Plan{}, err
	}
	p, notes, err := j.inspectCluster(ctx)
	if err != nil {
		return dialog.Plan{}, err
	}
	j.syncNames = p.Needs.SyncNames
	if text := survival(p, j.host.name, j.host.witness); text != "" {
		notes = append(notes, text)
	}
	plan := dialog.Plan{Heading: strings.Join(slices.Concat([]string{j.summary(p)}, j.host.siteNotes(p), joinNotes(j.host.networks), notes, j.warnings), "\n")}
	plan.Add(dialog.Step{Title: "Use the token to fetch the configuration and the secrets from " + p.Member, Do: j.claim})
	if j.adopted != nil {
		steps, err := j.adoptionSteps(ctx, p)
		if err != nil {
			return dialog.Plan{}, err
		}
		plan.Add(steps...)
	} else if j.server != nil {
		plan.Add(j.serverSteps(p)...)
	} else if _, err := host.ServiceOwner(ctx); err != nil {
		plan.Add(dialog.Step{Title: "Create the system user " + host.ServiceUser(ctx) + ", as which the service runs", Do: func(ctx context.Context) error {
			_, err := hostfs.Execute(exec.CommandContext(ctx, "useradd", "--system", "--user-group", "--home-dir", "/var/lib/postgresql", "--no-create-home", host.ServiceUser(ctx)))
			return err
		}})
	}
	plan.Add(dialog.Step{Title: "Write " + host.ConfigFile + " and the secret files", Do: j.writeConfig})
	return plan, nil
}

func (j *joining) summary(p *invite.Preview) string {
	var names []string
	for _, m := range p.Members {
		names = append(names, m.Name)
	}
	role := "a witness"
	if j.server != nil {
		role = fmt.Sprintf("a standby of %s (PostgreSQL %d, %d MB)", p.Primary, p.Major, p.Needs.Bytes>>20)
	}
	text := fmt.Sprintf("%s (%s) will join the cluster of %s as %s.", j.host.name, j.host.address, strings.Join(names, ", "), role)
	if j.adopted != nil {
		text += "\nIts server streams from the primary already, and is adopted without a copy."
	}
	if members := j.host.members; len(members) > 1 || members[0] != j.host.address {
		text += fmt.Sprintf("\nThe other members reach it at %v.", members)
	}
	if j.host.replication.IsValid() {
		text += fmt.Sprintf("\nIts address for replication is %s.", j.host.replication)
	}
	if p.Replaces {
		text += "\nIt replaces the member " + j.host.name + ", which is not running. Never start pgproxy on the old host again."
	}
	return text
}

func (j *joining) serverSteps(p *invite.Preview) []dialog.Step {
	s := j.server
	data := hostfs.Resolved(s.DataDirectory)
	stop := dialog.Step{Title: "Stop the local PostgreSQL server, which has no user data", Do: func(ctx context.Context) error {
		if s.Running(ctx) { // The operator may have taken long to confirm the plan.
			if err := checkUnused(ctx, s); err != nil {
				return err
			}
		}
		j.progress.Unused = s.DataDirectory
		if err := j.progress.save(); err != nil {
			return err
		}
		return s.Stop(ctx)
	}}
	rename := dialog.Step{Title: "Rename the unused data directory", Do: func(ctx context.Context) error {
		if err := j.checkStillUnused(); err != nil {
			return err
		}
		if !hostfs.IsEmptyDirectory(s.DataDirectory) {
			j.progress.Renamed = hostfs.UnusedName(data, beforeJoin)
		}
		if err := j.progress.save(); err != nil {
			return err
		}
		interrupted := strings.HasPrefix(j.progress.Renamed, s.DataDirectory+beforeJoin) && hostfs.OwnerOf(j.progress.Renamed).UID == s.Owner.UID
		s.NamedByRoot = s.NamedByRoot || interrupted
		err := s.SetAside(ctx, beforeJoin)
		if errors.Is(err, fs.ErrPermission) {
			return fmt.Errorf("%w; make %s an empty directory that belongs to the user %s", err, data, s.User)
		}
		return err
	}}
	if rename.Details = []string{data + " becomes " + hostfs.UnusedName(data, beforeJoin)}; hostfs.IsEmptyDirectory(s.DataDirectory) {
		rename.Title, rename.Details = "Prepare the empty data directory "+data, nil
	}
	settings := dialog.Step{Title: "Take over the primary's settings and HBA rules", Do: j.writePostgres, Details: []string{
		"write them to " + filepath.Dir(s.ConfigFile) + "; a replaced file is kept as FILE" + beforeJoin,
		"keep this host's paths, port and certificate",
	}}
	return []dialog.Step{s.HandOver(j.blockFile(p)), stop, rename, settings}
}

// claim binds the token to this host, and converts the files that it receives.
func (j *joining) claim(ctx context.Context) error {
	j.progress.Role = j.Role
	if err := errors.Join(os.MkdirAll(host.ConfigDirectory, 0o755), j.progress.save()); err != nil {
		return err
	}
	offer, err := whenAvailable(ctx, func() (*invite.Offer, error) { return j.client.Claim(ctx, j.identity()) })
	if err != nil {
		return err
	}
	return j.prepareFiles(ctx, offer)
}
