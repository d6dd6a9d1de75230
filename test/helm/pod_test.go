package helm

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
)

// podSpec holds the fields of a pod that the test acts on.
type podSpec struct {
	TerminationGracePeriodSeconds int
	SecurityContext               struct{ RunAsUser, RunAsGroup, FSGroup uint32 }
	Containers                    [1]container
	Volumes                       []volume
}

type container struct {
	Args  []string
	Ports []struct {
		Name          string
		ContainerPort int
	}
	LivenessProbe, ReadinessProbe httpProbe
	SecurityContext               struct{ ReadOnlyRootFilesystem bool }
	VolumeMounts                  []struct{ Name, MountPath string }
}

type httpProbe struct{ HTTPGet struct{ Path, Port string } }

type volume struct {
	Name      string
	EmptyDir  *struct{}
	Projected struct {
		DefaultMode os.FileMode
		Sources     []struct {
			ConfigMap, Secret *struct {
				Name  string
				Items []struct{ Key, Path string }
			}
		}
	}
}

// address returns the address of a named port.
func (c container) address(t *testing.T, name string) string {
	for _, port := range c.Ports {
		if port.Name == name {
			return "127.0.0.1:" + strconv.Itoa(port.ContainerPort)
		}
	}
	t.Fatalf("the container has the ports %v, want one called %q", c.Ports, name)
	return ""
}

func (c container) probe(t *testing.T, p httpProbe) error {
	return probe("http://" + c.address(t, p.HTTPGet.Port) + p.HTTPGet.Path)
}

// files returns the content of a volume by file name.
func (a *api) files(t *testing.T, v volume) map[string]string {
	all := struct{ Data map[string]string }{make(map[string]string)}
	for _, source := range v.Projected.Sources {
		if source.ConfigMap != nil {
			a.get(t, core+"configmaps/"+source.ConfigMap.Name, &all)
			continue
		}
		var secret struct{ Data map[string][]byte }
		a.get(t, core+"secrets/"+source.Secret.Name, &secret)
		for _, item := range source.Secret.Items {
			all.Data[item.Path] = string(secret.Data[item.Key])
		}
	}
	return all.Data
}

// prepare builds the pod's file system, in which the pod's user can write only to emptyDir volumes. As with a
// kubelet, the files belong to root and fsGroup, and are reached through symbolic links. The returned function
// makes a pgproxy command that runs there.
func (a *api) prepare(t *testing.T, pod podSpec, binary string) func(args ...string) *exec.Cmd {
	root, ids := t.TempDir(), pod.SecurityContext
	write := func(path, text string, mode os.FileMode) {
		check(t, os.MkdirAll(filepath.Dir(path), 0o755))
		check(t, os.WriteFile(path, []byte(text), mode))
		check(t, os.Chown(path, 0, int(ids.FSGroup)))
	}
	write(root+"/etc/hosts", hosts, 0o644)
	check(t, os.Link(binary, root+"/pgproxy"))
	dirs := make(map[string]string)
	for _, mount := range pod.Containers[0].VolumeMounts {
		dirs[mount.Name] = mount.MountPath
	}
	for _, v := range pod.Volumes {
		if dirs[v.Name] == "" {
			t.Fatalf("the volume %s is not mounted", v.Name)
		}
		dir := root + dirs[v.Name]
		if check(t, os.MkdirAll(dir, 0o755)); v.EmptyDir != nil {
			check(t, os.Chmod(dir, 0o777))
		}
		for name, text := range a.files(t, v) {
			write(dir+"/..data/"+name, text, v.Projected.DefaultMode)
			check(t, os.Symlink("..data/"+name, dir+"/"+name))
		}
	}
	return func(args ...string) *exec.Cmd {
		cmd := exec.Command("/pgproxy", args...)
		cmd.Dir, cmd.Env = "/", []string{}
		cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: root, Credential: &syscall.Credential{Uid: ids.RunAsUser, Gid: ids.RunAsGroup, Groups: []uint32{ids.FSGroup}}}
		return cmd
	}
}
