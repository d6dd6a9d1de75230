package helm

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgproxy/pgproxy/configs"
	"github.com/pgproxy/pgproxy/internal/testing/await"
	"github.com/pgproxy/pgproxy/internal/testing/build"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

const (
	chart      = "../../deploy/helm/pgproxy"
	image      = "--set=image.repository=registry.example.com/pgproxy,image.tag=1.0.1"
	patroni    = "--values=" + chart + "/values-patroni.yaml"
	core       = "/api/v1/namespaces/db/"
	deployment = "/apis/apps/v1/namespaces/db/deployments/pgproxy"
	// binaryVariable names the pgproxy binary. It is set only inside the test's network namespace.
	binaryVariable = "PGPROXY_HELM_BINARY"
)

// TestChart installs the chart with each example of values, and runs pgproxy as the pod would.
func TestChart(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a Kubernetes API server")
	}
	binary := os.Getenv(binaryVariable)
	if binary == "" {
		repeatInNamespace(t)
		return
	}
	run(t, exec.Command("ip", "link", "set", "lo", "up"))
	ca := fake.NewAuthority(t)
	a := startAPI(t, ca)
	startServers(t, ca, binary)
	authority, err := os.ReadFile(ca.File)
	check(t, err)
	a.create(t, "/api/v1/namespaces", object{"metadata": object{"name": "db", "labels": object{"pod-security.kubernetes.io/enforce": "restricted"}}})
	a.create(t, core+"serviceaccounts", object{"metadata": object{"name": "default"}})
	a.create(t, core+"secrets", object{"metadata": object{"name": "pgproxy-monitor"}, "stringData": object{"password": pgtest.Password(pgtest.MonitorUser)}})
	a.create(t, core+"secrets", object{"metadata": object{"name": "cluster-example-ca"}, "stringData": object{"ca.crt": string(authority)}})
	for _, example := range []string{"patroni", "cloudnativepg"} {
		t.Run(example, func(t *testing.T) {
			values := "--values=" + chart + "/values-" + example + ".yaml"
			run(t, a.helm("lint", "--strict", chart, image, values))
			a.runPod(t, a.install(t, values, "--set=config.listen.read_only=*:9998").Spec, binary)
		})
	}
	t.Run("other values", a.testOtherValues)
	t.Run("wrong values", a.testWrongValues)
}

// repeatInNamespace runs the test in a new network namespace, where the ports of the example values are free.
func repeatInNamespace(t *testing.T) {
	if _, err := os.Stat(programs); err != nil {
		t.Fatalf("%v; run scripts/install-kubernetes.sh", err)
	}
	binary, err := build.Program(t.Context(), t.TempDir(), "pgproxy", build.Options{Static: true}) // The pod has no C library.
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(os.Args[0], "-test.v", "-test.run=^TestChart$")
	cmd.Env = append(os.Environ(), binaryVariable+"="+binary)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	t.Log(run(t, cmd))
}

type podTemplate struct {
	Metadata struct{ Labels, Annotations map[string]string }
	Spec     podSpec
}

// install installs or upgrades the release. It checks that the API server would admit the pod, and that the Service
// and the disruption budget select it.
func (a *api) install(t *testing.T, values ...string) podTemplate {
	run(t, a.helm(append([]string{"upgrade", "--install", "pgproxy", chart, image}, values...)...))
	var raw struct{ Spec struct{ Template object } }
	a.get(t, deployment, &raw)
	a.create(t, core+"pods?dryRun=All", object{"metadata": object{"name": "pgproxy"}, "spec": raw.Spec.Template["spec"]})
	var typed struct {
		Spec struct{ Template podTemplate }
	}
	var service struct {
		Spec struct{ Selector map[string]string }
	}
	var budget struct {
		Spec struct {
			Selector struct{ MatchLabels map[string]string }
		}
	}
	a.get(t, deployment, &typed)
	a.get(t, core+"services/pgproxy", &service)
	a.get(t, "/apis/policy/v1/namespaces/db/poddisruptionbudgets/pgproxy", &budget)
	pod := typed.Spec.Template
	if want := pod.Metadata.Labels; !maps.Equal(service.Spec.Selector, want) || !maps.Equal(budget.Spec.Selector.MatchLabels, want) {
		t.Errorf("the Service selects %v and the budget %v, want %v", service, budget, want)
	}
	if !pod.Spec.Containers[0].SecurityContext.ReadOnlyRootFilesystem {
		t.Error("readOnlyRootFilesystem = false, want true")
	}
	return pod
}

// runPod checks the probes, the targets of the Service's ports, the operator's commands and the shutdown.
func (a *api) runPod(t *testing.T, pod podSpec, binary string) {
	var service struct {
		Spec struct {
			Ports [2]struct{ TargetPort string }
		}
	}
	a.get(t, core+"services/pgproxy", &service)
	c, command := pod.Containers[0], a.prepare(t, pod, binary)
	writer, reader := c.address(t, service.Spec.Ports[0].TargetPort), c.address(t, service.Spec.Ports[1].TargetPort)
	process := command(c.Args...)
	ended := start(t, process, func() error {
		return cmp.Or(c.probe(t, c.LivenessProbe), c.probe(t, c.ReadinessProbe), reachesStandby(t, reader), command("status").Run())
	})
	conn, err := connect(t, writer)
	check(t, err)
	defer conn.Close(t.Context())
	_, err = conn.Exec(t.Context(), "BEGIN; SELECT txid_current()")
	check(t, err)

	check(t, process.Process.Signal(syscall.SIGTERM))
	grace := time.AfterFunc(time.Duration(pod.TerminationGracePeriodSeconds)*time.Second, func() { _ = process.Process.Kill() })
	defer grace.Stop()
	await.True(t, "pgproxy stops listening", func() bool {
		other, err := net.Dial("tcp", writer)
		if err == nil {
			_ = other.Close()
		}
		return err != nil
	})
	if _, err := conn.Exec(t.Context(), "COMMIT"); err != nil {
		t.Errorf("COMMIT after SIGTERM: %v, want success", err)
	}
	if <-ended; !process.ProcessState.Success() {
		t.Errorf("pgproxy ended with %v, want exit status 0 within the grace period", process.ProcessState)
	}
}

func connect(t *testing.T, address string) (*pgx.Conn, error) {
	config, err := pgx.ParseConfig("postgres://" + address + "?sslmode=disable")
	check(t, err)
	config.User, config.Password, config.Database = pgtest.AppUser, pgtest.Password(pgtest.AppUser), pgtest.AppDatabase
	return pgx.ConnectConfig(t.Context(), config)
}

func reachesStandby(t *testing.T, address string) error {
	conn, err := connect(t, address)
	if err != nil {
		return err
	}
	defer conn.Close(t.Context())
	var standby bool
	if err = conn.QueryRow(t.Context(), "SELECT pg_is_in_recovery()").Scan(&standby); err == nil && !standby {
		return fmt.Errorf("%s leads to the primary, want the standby", address)
	}
	return err
}

// testOtherValues checks that values survive Helm's YAML conversion, and that the pod follows them.
func (a *api) testOtherValues(t *testing.T) {
	before, after := a.install(t, patroni), a.install(t, patroni, "--values=testdata/other.yaml")
	if maps.Equal(before.Metadata.Annotations, after.Metadata.Annotations) {
		t.Errorf("the annotations are still %v, want a change that replaces the pods", after.Metadata.Annotations)
	}
	files := a.files(t, after.Spec.Volumes[0])
	f := configs.Parse("pgproxy.yaml", []byte(files["pgproxy.yaml"]))
	if len(f.Faults) > 0 {
		t.Fatalf("%v in\n%s", f.Faults, files["pgproxy.yaml"])
	}
	balance := f.Config.Balance
	got := fmt.Sprintln(balance.Consistency, balance.Mode, balance.CacheSize, after.Spec.TerminationGracePeriodSeconds, after.Spec.Containers[0].address(t, "postgres")) + files["hba.conf"]
	if want := "cluster off 33554432 145 127.0.0.1:6432\nhost all \"app\" all scram-sha-256\n"; got != want {
		t.Errorf("the pod has %q, want %q", got, want)
	}
}

func (a *api) testWrongValues(t *testing.T) {
	for _, value := range []string{
		"image.repository=", "config.failover.mode=managed", "config.failover.patroni=null", "config.watchdog=x",
		"config.listen.drain=1m30s", "config.listen.address=127.0.0.1:9999", "config.metrics.listen=",
		"config.auth.networks=null", "config.metrics.networks=null",
	} {
		key, _, _ := strings.Cut(value, "=")
		if out, err := a.helm("template", chart, image, patroni, "--set="+value).CombinedOutput(); err == nil || !strings.Contains(string(out), key) {
			t.Errorf("helm template with %s: %v, want an error that names the key:\n%s", value, err, out)
		}
	}
}
