package rig

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/testing/netlab"
)

// SitePlan names a site and its hosts. The first site must have h1.
type SitePlan struct {
	Name  string
	Hosts []string // may include witnesses for AddWitness
}

// Site is a group of hosts with a network and a virtual IP of their own. The third octet of its addresses is its
// position in Options.Sites, counted from 1.
type Site struct {
	Name  string
	Hosts []*Host
	VIP   string // only hosts with a server list it
	Net   *netlab.Site

	subnet string
}

// network is a lab or one of its sites.
type network interface {
	Add(name string, addresses ...string) (*netlab.Host, error)
}

// addSites creates the networks of the clients and of the sites.
func (c *Cluster) addSites() (err error) {
	o := c.o
	if c.clients = c.Lab; len(o.Sites) == 0 {
		return nil
	}
	if o.Root != "" || o.Gateway || o.Networks || o.Fence {
		return errors.New("add sites: the rig cannot combine them with Root, Gateway, Networks or Fence")
	}
	if c.clients, err = c.Lab.AddSite(ip(o.Subnet, rootNumber) + "/24"); err != nil {
		return err
	}
	for i, plan := range o.Sites {
		s := &Site{Name: plan.Name, subnet: ip(c.firstOctets(), i+1)}
		if s.Net, err = c.Lab.AddSite(ip(s.subnet, rootNumber) + "/24"); err != nil {
			return err
		}
		s.VIP, c.Sites = ip(s.subnet, vipNumber), append(c.Sites, s)
	}
	c.VIP = c.Sites[0].VIP
	return nil
}

// firstOctets returns the two octets with which the addresses of all sites begin.
func (c *Cluster) firstOctets() string { return c.o.Subnet[:strings.LastIndex(c.o.Subnet, ".")] }

// allAddresses returns the prefix that contains the addresses of all hosts' eth0.
func (c *Cluster) allAddresses() string {
	if len(c.Sites) > 0 {
		return c.firstOctets() + ".0.0/16"
	}
	return c.o.Subnet + ".0/24"
}

// siteOf returns the site that Options.Sites gives to a host, or nil if the cluster has no sites.
func (c *Cluster) siteOf(host string) (*Site, error) {
	if len(c.Sites) == 0 {
		return nil, nil
	}
	i := slices.IndexFunc(c.o.Sites, func(p SitePlan) bool { return slices.Contains(p.Hosts, host) })
	if i < 0 {
		return nil, fmt.Errorf("add host %s: no site lists it", host)
	}
	return c.Sites[i], nil
}

func (h *Host) network() network {
	if h.Site != nil {
		return h.Site.Net
	}
	return h.c.Lab
}

// vip returns the virtual IP that the host's file lists.
func (h *Host) vip() string {
	if h.Site != nil {
		return h.Site.VIP
	}
	return h.c.VIP
}

// VIPs returns c.VIP, followed by the virtual IPs of the other sites that have a server.
func (c *Cluster) VIPs() []string {
	all := []string{c.VIP}
	for _, h := range c.Servers() {
		if !slices.Contains(all, h.vip()) {
			all = append(all, h.vip())
		}
	}
	return all
}

// AddWitness creates the host and the file of a further witness, but does not start it. It needs Options.OwnHostOnly.
func (c *Cluster) AddWitness(name string) (*Host, error) {
	if err := c.addHost(name, firstNumber+len(c.Hosts), false); err != nil {
		return nil, err
	}
	return c.Host(name), c.Host(name).writeConfig()
}

// SwitchOff isolates the site and switches its hosts off together.
func (s *Site) SwitchOff() error {
	s.Net.Isolate()
	return SwitchOffTogether(s.Hosts)
}

// SwitchOn switches the site's hosts on. The site stays isolated until Net.Reconnect is called.
func (s *Site) SwitchOn() (err error) {
	for _, h := range s.Hosts {
		err = errors.Join(err, h.SwitchOn())
	}
	return err
}
