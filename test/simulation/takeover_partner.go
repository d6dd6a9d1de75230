package simulation

import (
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/watchdog/takeover"
)

// ailment is a fault that keeps a running member from voting.
type ailment string

const (
	healthy       ailment = ""
	brokenDisk    ailment = "broken disk"     // neither the member nor its server can write
	brokenDataDir ailment = "broken data_dir" // the server still works
	overloaded    ailment = "overload"        // the member responds only every ten seconds
	unplugged     ailment = "no carrier"      // the host reaches only the fence devices
	losesPackets  ailment = "packet loss"     // the member responds every other second
)

func (a ailment) diskFailed() bool { return a == brokenDisk || a == brokenDataDir }

// contact returns what h learns about its partner in this second.
func (s *site) contact(h, partner *siteHost) takeover.Contact {
	c := takeover.Contact{Began: s.clock(h), Ended: s.clock(h)}
	switch {
	case len(s.reached(h)) == 0:
	case h.ailment == overloaded && s.now%(10*time.Second) != 0:
		c.Late = s.mode == takeover.Fence && s.mistake != overloadedHostFences
	case (h.ailment == losesPackets || partner.ailment == losesPackets) && s.now%(2*time.Second) != 0:
	case partner.ailment == overloaded && s.now%(10*time.Second) != 0:
		c.Listens = s.mistake != fenceOverloaded
	default:
		c.Responds, c.Empty, c.DiskFailed = true, partner.cluster == "", partner.ailment.diskFailed()
		c.PrimaryWorks = partner.state.Primary == partner.name && partner.ailment != brokenDisk && s.mistake != fenceWorkingPrimary
	}
	return c
}

// actAlone performs the actions of watchdog.two_hosts. The hosts decide at the same moment.
func (s *site) actAlone() {
	if s.mode == takeover.Wait {
		return
	}
	actions := []takeover.Action{s.nextAction(s.hosts[0], s.hosts[1]), s.nextAction(s.hosts[1], s.hosts[0])}
	for i, h := range s.hosts {
		switch actions[i] {
		case takeover.Continue:
			s.count["continue"]++
			s.takeOver(h, cluster.Takeover{})
		case takeover.ReachDevice:
			if !s.switchDown || s.mistake == delayBeforeDevice {
				h.watch.Reached(s.clock(h))
			}
		case takeover.FenceFirst:
			s.orderOff(h, s.hosts[1-i])
		case takeover.None:
		}
	}
	s.runDevices()
}

func (s *site) nextAction(h, partner *siteHost) takeover.Action {
	if !h.up {
		h.watch = takeover.Watch{}
		return takeover.None
	}
	h.watch.Wait, h.watch.Delay = siteSilence, siteFenceDelay
	v := s.situation(h)
	switch s.mistake {
	case continueAfterStart:
		v.Paired = v.Paired || s.mode == takeover.PrimaryContinues
	case fenceAfterStart:
		v.Paired = v.Paired || s.mode == takeover.Fence
	case fenceWithoutDelay:
		h.watch.Delay = 0
	case standbyContinues:
		v.Member = v.State.Primary
	case brokenHostFences:
		v.DiskFailed = false
	case unpluggedHostFences:
		v.NoCarrier = false
	default:
	}
	h.watch.Observe(s.contact(h, partner), s.majority(h) != nil || slices.Contains(s.majority(partner), h))
	return h.watch.Next(v)
}

// orderOff starts the fence agent of h, unless it is running already.
func (s *site) orderOff(h, partner *siteHost) {
	if h.fencing > 0 {
		return
	}
	h.fencing = s.deviceTime
	switch connected := len(s.reached(h)) > 0 && h.ailment != losesPackets && partner.ailment != losesPackets; {
	case h.ailment.diskFailed(), h.ailment == unplugged:
		s.fail("%s fences although it cannot serve", h.name)
	case connected && !partner.ailment.diskFailed() && s.singleFault:
		s.fail("%s fences a partner that is only slow", h.name)
	case connected && partner.ailment == brokenDataDir && partner.state.Primary == partner.name:
		s.fail("%s fences a working primary", h.name)
	}
}

// runDevices advances the fence devices by one second. A device completes an order even if its sender is off.
func (s *site) runDevices() {
	for i, h := range s.hosts {
		if h.fencing == 0 || s.switchDown {
			continue
		}
		if h.fencing -= time.Second; h.fencing == 0 {
			s.fence(h, s.hosts[1-i])
		}
	}
}

func (s *site) fence(h, partner *siteHost) {
	switch n := s.rng.IntN(4); {
	case s.singleFault:
		partner.up = false
	case n == 0 && s.mistake != continueUnconfirmed: // the device fails
		h.watch.FenceFailed()
		return
	case n == 0:
	case n == 1 && s.careless: // the device switches off another machine
		s.excused = true
	default:
		partner.up = false
	}
	s.count["fence"]++
	if h.up && h.started <= s.now-s.deviceTime && h.watch.Failed() {
		s.takeOver(h, cluster.Takeover{})
	}
}

// runSingleFault gives two healthy hosts one fault, and checks that writes resume where the manual promises it.
func (s *site) runSingleFault() error {
	s.advance(3 * time.Second)
	victim := s.hosts[s.rng.IntN(2)]
	primary, fences := victim == s.hosts[0], s.mode == takeover.Fence
	resumes := fences || !primary
	switch s.rng.IntN(9) {
	case 0:
		victim.up = false
	case 1:
		s.cut[victim.name], resumes = true, true
	case 2: // The hosts may reach the devices before they reach each other again.
		s.cut[victim.name], s.switchDown, resumes = true, true, true
		s.advance(time.Duration(s.rng.IntN(40)) * time.Second)
		s.cut[victim.name], s.switchDown = s.rng.IntN(2) == 0, false
	case 3:
		victim.ailment = brokenDisk
	case 4:
		victim.ailment, resumes = brokenDataDir, !primary
	case 5:
		victim.ailment, resumes = overloaded, !fences
	case 6:
		victim.ailment, resumes = losesPackets, !fences
	case 7: // A switch restarts. Its ports have a carrier again before they forward packets.
		s.cut[victim.name], resumes = true, true
		s.hosts[0].ailment, s.hosts[1].ailment = unplugged, unplugged
		s.advance(time.Duration(s.rng.IntN(40)) * time.Second)
		s.hosts[0].ailment, s.hosts[1].ailment = healthy, healthy
	default:
		victim.siteLog, victim.paired = siteLog{state: &cluster.State{}}, false
	}
	s.advance(15 * time.Second)
	before := s.commits
	s.advance(time.Second)
	switch {
	case !s.hosts[0].up && !s.hosts[1].up:
		s.fail("both hosts are off")
	case resumes && s.commits == before:
		s.fail("writes have not resumed after a fault of %s (%s)", victim.name, victim.ailment)
	}
	return s.violation
}
