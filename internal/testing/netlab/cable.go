package netlab

import "fmt"

// Cable is the connection of one interface of a host to a switch.
type Cable struct {
	Interface string

	port *Host // identifies the port and its switch
}

// Cable returns the cable of the host's eth0.
func (h *Host) Cable() Cable { return Cable{eth, h} }

// Attach gives the host a further interface with the given name and address, on the switch of another lab.
func (h *Host) Attach(other *Lab, name, address string) (Cable, error) {
	c := Cable{name, &Host{Name: h.Name, lab: other}}
	err := other.connect(firstBridge, c.port.port(), name, h.Namespace())
	if err == nil {
		err = h.Do(func() error { return configure(name, []string{address}) })
	}
	if err != nil {
		return Cable{}, fmt.Errorf("attach %s to host %s: %w", name, h.Name, err)
	}
	return c, nil
}

// Pull unplugs the cable, so that the interface has no carrier.
func (c Cable) Pull() error { return c.port.Carrier(false) }

// Mute makes the switch forward nothing on the cable, which keeps its carrier.
func (c Cable) Mute() error { return c.port.Cut() }

// Unmute undoes Mute.
func (c Cable) Unmute() error { return c.port.rejoin() }

// Plug undoes Pull.
func (c Cable) Plug() error { return c.port.Carrier(true) }
