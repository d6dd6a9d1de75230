package setup

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/dialog"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/host"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/host/atomicfile"
	"github.com/pgproxy/pgproxy/internal/joining/founding"
	"github.com/pgproxy/pgproxy/internal/sleep"
	"github.com/pgproxy/pgproxy/pcp"
)

// lingerTime is how long a host that gives up still responds, so that the other hosts learn the reason.
const lingerTime = 3 * time.Second

// Form implements pgproxy form. It performs the steps that package founding chooses.
//
// founding.PromiseFile exists from the host's first change until Init or Join has succeeded. A host that has a
// configuration but not that file is therefore a member.
type Form struct {
	Init       // the options of the founder; Dialog, Server and Name apply to every host
	Hosts      []string
	Witnesses  []string
	SecretFile string
	Wait       time.Duration
}

// forming is the state of one run of pgproxy form.
type forming struct {
	*Form
	view  founding.View
	peers *peers
}

// Run makes this host a member of the cluster of the listed hosts, or continues an interrupted attempt.
func (c *Form) Run(ctx context.Context) error {
	ctx = c.ReportingWaits(ctx)
	unlock, err := host.Lock()
	if err != nil {
		return err
	}
	defer unlock()
	if hostfs.Exists(host.LeavingFile) {
		return host.ErrLeaving
	}
	if hostfs.Exists(host.ConfigFile) && !hostfs.Exists(founding.PromiseFile) {
		return c.repeat(ctx)
	}
	f, err := c.prepare()
	if err != nil {
		return err
	}
	if err := c.CheckTerminal(); err != nil {
		return err
	}
	defer f.peers.withdraw()
	if err := f.enter(ctx); err != nil || c.DryRun {
		return err
	}
	if f.view.Own.Promise != (founding.Promise{}) { // A script must not continue with only a part of a new cluster.
		if err := dialog.Await(ctx, c.Wait, f.checkComplete); err != nil {
			return fmt.Errorf("this host is a member, but the cluster is %w", err)
		}
	}
	c.Result.Changed = true
	c.Conclude("\n%s is a member of the cluster. To wait for all standbys, run: sudo pgproxy status --wait 10m\n", f.view.Own.Name)
	return nil
}

// repeat waits on a member until all listed hosts have joined. A member that is down has joined too, so the command
// succeeds if the local one cannot be asked.
func (c *Form) repeat(ctx context.Context) error {
	cfg, err := host.ReadConfig(host.ConfigFile)
	if err != nil {
		return err
	}
	first, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	switch err := c.checkComplete(first); {
	case err == nil:
	case !errors.Is(err, errNotJoined):
		c.Printf("It is unknown whether the other hosts have joined: %v\n", err)
	case c.DryRun:
		reason, _, _ := strings.Cut(err.Error(), "\n")
		c.Printf("pgproxy form would wait, because %s.\n", reason)
	default:
		if err := dialog.Await(ctx, c.Wait, c.checkComplete); err != nil {
			return fmt.Errorf("this host is a member, but the cluster is %w", err)
		}
	}
	if ctx.Err() == nil {
		c.Conclude("%s is already a member. Nothing was changed.\n", cfg.Name)
	}
	return ctx.Err()
}

// enter returns nil once Init or Join has succeeded.
func (f *forming) enter(ctx context.Context) error {
	written := hostfs.ReadText(host.ConfigFile)
	if strings.HasPrefix(written, initHeader) {
		return f.found(ctx)
	}
	if f.view.Joining = written != ""; !f.view.Joining {
		if _, err := f.inspect(ctx); err != nil {
			return f.fail(ctx, err)
		}
	}
	switch step, err := f.agree(ctx); {
	case err != nil:
		return err
	case step.Action == founding.Join:
		return f.join(ctx, step)
	case f.DryRun:
		wait := dialog.Step{Title: "Wait for the other hosts, and then run pgproxy init or join", Details: strings.Split(step.Why, "\n")}
		return f.Dialog.Run(ctx, dialog.Plan{Heading: "This host has found no cluster that it can join. pgproxy form will:", Steps: []dialog.Step{wait}})
	}
	return f.found(ctx)
}

// agree runs rounds until this host may found or join the cluster. A dry run ends after one round.
func (f *forming) agree(ctx context.Context) (founding.Step, error) {
	began, unblocked, w := time.Now(), time.Now(), dialog.NewWaiter(ctx)
	for {
		f.view.Seen, f.view.NewID = f.peers.ask(ctx, f.view), rand.Text()
		step := founding.Next(f.view)
		if step.Action != founding.Blocked {
			unblocked = time.Now()
		}
		switch {
		case ctx.Err() != nil:
			return step, fmt.Errorf("%w\nIt is safe to run the same command again", ctx.Err())
		case step.Action == founding.Refuse || step.Action == founding.Blocked && (f.DryRun || time.Since(unblocked) > clusterTimeout):
			f.linger(ctx)
			return step, errors.New(step.Why)
		case step.Action == founding.Found || step.Action == founding.Join || f.DryRun:
			return step, nil
		case step.Action == founding.Record:
			if err := f.promise(ctx, step.Promise); err != nil {
				return step, f.fail(ctx, err)
			}
		case time.Since(began) > f.Wait:
			return step, fmt.Errorf("gave up after %v: %s", f.Wait, step.Why)
		default:
			w.Because(errors.New(step.Why))
		}
		if step.Action == founding.Blocked || f.view.Joining {
			f.peers.withdraw() // The members would try to reach their lost member here.
		} else if err := f.peers.publish(f.view.Own); err != nil {
			return step, err
		}
		sleep.For(ctx, watchInterval) // The next round reports a cancellation.
	}
}

// promise stores p, unless a client has written to the server since it was inspected. The next round then decides again.
func (f *forming) promise(ctx context.Context, p founding.Promise) error {
	if p == (founding.Promise{}) {
		f.view.Own.Promise = p
		return forgetPromise()
	}
	if changed, err := f.inspect(ctx); err != nil || changed {
		return err
	}
	if err := savePromise(p); err != nil {
		return err
	}
	f.view.Own.Promise = p
	return nil
}

// fail tells the other hosts that this one gives up because of err, and returns err.
func (f *forming) fail(ctx context.Context, err error) error {
	if f.view.Own.Failure, _, _ = strings.Cut(err.Error(), "\n"); ctx.Err() == nil {
		f.linger(ctx)
	}
	return err
}

func (f *forming) linger(ctx context.Context) {
	if !f.DryRun && !f.view.Joining && f.peers.publish(f.view.Own) == nil {
		sleep.For(ctx, lingerTime)
	}
}

// found runs Init. If that fails before the cluster can exist, it releases the other hosts from their promises.
func (f *forming) found(ctx context.Context) error {
	f.peers.withdraw()
	if err := f.recordSecretFile(); err != nil {
		return f.fail(ctx, err)
	}
	first := f.Init
	first.Address, first.Secret, first.Scripted = f.view.Own.Address, f.peers.secrets[0], true
	err := first.run(ctx)
	switch f.Result = first.Result; {
	case f.DryRun || err != nil && hostfs.Exists(host.ConfigFile):
		return err
	case err != nil:
		return f.fail(ctx, errors.Join(err, f.promise(ctx, founding.Promise{})))
	}
	return forgetPromise()
}

// join runs Join, with a token that this host signs itself.
func (f *forming) join(ctx context.Context, step founding.Step) error {
	f.peers.withdraw()
	own := &f.view.Own
	own.Name = cmp.Or(f.Name, step.Name)
	if !f.DryRun {
		if err := savePromise(own.Promise); err != nil {
			return err
		}
	}
	if err := f.recordSecretFile(); err != nil {
		return err
	}
	client, err := f.peers.clientFor(ctx, step.Via)
	if err != nil {
		return err
	}
	j := Join{Dialog: f.Dialog, Server: f.Server, Role: Role{
		Name: own.Name, Address: own.Address, Witness: slices.Contains(f.Witnesses, own.Address), Weight: 1, FailoverPriority: 1, Synchronous: true,
	}}
	err = j.run(ctx, client)
	f.Result = j.Result
	return err
}

// recordSecretFile writes host.FormSecretRecord. The promise has created its directory.
func (f *forming) recordSecretFile() error {
	path, err := filepath.Abs(f.SecretFile)
	if err != nil || f.DryRun {
		return err
	}
	return hostfs.WriteFile(host.FormSecretRecord, []byte(path), hostfs.Owner{}, 0o600)
}

// inspect describes the local server in the host's statement, and reports whether that has changed.
func (f *forming) inspect(ctx context.Context) (changed bool, err error) {
	if err := checkNoMember(); err != nil || slices.Contains(f.Witnesses, f.view.Own.Address) {
		return false, err
	}
	s, err := host.FindServer(ctx, f.Server)
	if err != nil {
		return false, fmt.Errorf("%w; list a host without a server with --witness", err)
	}
	if err := errors.Join(f.Server.CheckManagers(ctx), s.CheckPrograms()); err != nil {
		return false, err
	}
	now := founding.Server{Major: s.Version, Standby: s.IsStandby()}
	if reason := signOfUse(ctx, s); reason != nil {
		now.Data, _, _ = strings.Cut(reason.Error(), "\n")
	}
	if now.Standby {
		now.Source = f.sourceOf(ctx, s)
	}
	changed, f.view.Own.Server = now != f.view.Own.Server, now
	return changed, ctx.Err()
}

// sourceOf returns the listed host from which a standby streams, or "".
func (f *forming) sourceOf(ctx context.Context, s *host.Server) string {
	awaitStreaming(ctx, s)
	if found, err := inspectServer(ctx, s); err == nil && found.Streams {
		for _, address := range resolveHost(ctx, found.SenderHost) {
			if ip, err := netip.ParseAddr(address); err == nil && slices.Contains(f.Hosts, ip.String()) {
				return ip.String()
			}
		}
	}
	return ""
}

var errNotJoined = errors.New("has not joined yet")

// checkComplete returns nil if every listed host is a member.
func (c *Form) checkComplete(ctx context.Context) error {
	local, err := host.LocalMember()
	if err != nil {
		return err
	}
	defer local.Close()
	status, err := local.Cluster(pcp.MainCluster).Status(ctx)
	if err != nil {
		return err
	}
	return c.checkJoined(ctx, status)
}

// checkJoined returns errNotJoined if the cluster lacks the member or the server of a listed host. Their state does
// not matter.
func (c *Form) checkJoined(ctx context.Context, status pcp.Status) error {
	if len(status.Watchdog.Members) == 0 {
		return errors.New("this member knows no members")
	}
	for _, listed := range c.Hosts {
		isAt := func(address string) bool { return slices.Contains(resolveHost(ctx, hostOf(address)), listed) }
		i := slices.IndexFunc(status.Watchdog.Members, func(m pcp.Member) bool { return host.IsMember(m) && isAt(m.Address) })
		isOwn := func(n pcp.Node) bool { return n.Name == status.Watchdog.Members[i].Name || isAt(n.Address) }
		if i < 0 || !slices.Contains(c.Witnesses, listed) && !slices.ContainsFunc(status.Nodes, isOwn) {
			return fmt.Errorf("%s %w\nSee the output of pgproxy form there, or correct the list of hosts", listed, errNotJoined)
		}
	}
	return nil
}

func loadPromise() (p founding.Promise, err error) {
	data, err := hostfs.CallAs(hostfs.Controller(founding.PromiseFile), os.ReadFile, founding.PromiseFile)
	if err == nil {
		err = json.Unmarshal(data, &p)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return p, fmt.Errorf("read %s: %w", founding.PromiseFile, err)
	}
	return p, nil
}

func savePromise(p founding.Promise) error {
	data, err := json.Marshal(p)
	if err = errors.Join(err, os.MkdirAll(host.ConfigDirectory, 0o755)); err != nil {
		return err
	}
	return hostfs.WriteFile(founding.PromiseFile, data, hostfs.Owner{}, 0o600)
}

func forgetPromise() error {
	if !hostfs.Exists(founding.PromiseFile) {
		return nil
	}
	return errors.Join(hostfs.Controller(founding.PromiseFile).Remove(founding.PromiseFile), atomicfile.SyncDir(host.ConfigDirectory))
}
