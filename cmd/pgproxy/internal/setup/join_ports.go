package setup

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/exhaustion"
	"github.com/pgproxy/pgproxy/internal/joining/invite"
)

// inspectPorts has the member connect to the ports of this host's server and of its clients.
func (j *joining) inspectPorts(ctx context.Context, p *invite.Preview) (warnings []string, err error) {
	servers := []string{j.host.backend.text("address")}
	if address := j.host.backend.text("replication_address"); address != "" {
		servers = append(servers, address)
	}
	var clients []string
	for _, port := range p.ClientPorts {
		clients = append(clients, net.JoinHostPort(j.host.address.String(), port))
	}
	return checkPorts(servers, clients, func(addresses []string) (*invite.Preview, error) {
		h := j.identity()
		h.Dial = addresses
		return whenAvailable(ctx, func() (*invite.Preview, error) { return j.client.Preview(ctx, h) })
	})
}

// checkPorts listens on the addresses while ask has a member connect to them. A closed address in servers is an error. One
// in clients is only a warning, because a firewall may admit only the applications.
func checkPorts(servers, clients []string, ask func([]string) (*invite.Preview, error)) (warnings []string, err error) {
	all := slices.Concat(servers, clients)
	for _, address := range all {
		if l, err := net.Listen("tcp", address); err == nil { // Otherwise the server is already listening.
			defer l.Close()
		}
	}
	p, err := ask(all)
	if err != nil {
		return nil, err
	}
	for i, address := range all {
		switch failure := p.Dialed[address]; {
		case failure == "":
		case strings.Contains(failure, exhaustion.PortsText): // The member sends its error only as text.
			return nil, fmt.Errorf("%s cannot open a connection, because it has no free port; %s", p.Member, exhaustion.PortsAdvice(p.Member))
		case i < len(servers):
			return nil, fmt.Errorf("%s cannot connect to PostgreSQL's port on this host (%s); open %s in the firewall for the other hosts", p.Member, failure, address)
		default:
			warnings = append(warnings, fmt.Sprintf("WARNING: %s cannot connect to the client port %s. Open that port in the firewall, or clients cannot use this host.", p.Member, address))
		}
	}
	return warnings, nil
}
