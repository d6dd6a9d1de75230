package invite

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"time"

	"github.com/pgproxy/pgproxy/internal/joining/founding"
)

// These errors describe why a host cannot join. The errors of Client wrap them.
var (
	ErrMistyped = errors.New("the token is mistyped or incomplete: copy it again from the output of pgproxy token")
	// ErrUnproven means that the other side could not prove that it knows the token.
	ErrUnproven = errors.New("the token does not belong to the cluster at this address, or the members' secret has changed: " +
		"check the address, or run pgproxy token on a member")
	ErrExpired   = errors.New("the token has expired")
	ErrUsed      = errors.New("the token has already been used")
	ErrNameTaken = errors.New("a running member already has this name")
	// ErrUnavailable means that the same request may succeed later, for example when the cluster has a leader.
	ErrUnavailable = errors.New("the cluster cannot handle the request now")
)

// Host describes the host that wants to join.
type Host struct {
	Name string `json:"name"` // member name
	// Key is a result of NewHostKey. The host must store it before it claims a token, and send the same key
	// when it resumes. It may be empty for a preview.
	Key     string `json:"key,omitempty"`
	Address string `json:"address,omitempty"` // host:port of the host's watchdog; only Admit requires it
	Witness bool   `json:"witness,omitempty"`
	// KeepsHBABlock says that the host maintains pgproxy's block in pg_hba.conf. Every host must set it, because a
	// member of release 1.5.0 otherwise refuses the host.
	KeepsHBABlock bool `json:"keeps_hba_block,omitempty"`
	// Dial lists addresses of the host to which the member should try to connect, instead of describing its servers.
	Dial []string `json:"dial,omitempty"`
}

// NewHostKey returns a random value for Host.Key.
func NewHostKey() string { return rand.Text() }

// Operation is the kind of a Request.
type Operation string

// These operations correspond to the methods of Client.
const (
	OpPreview Operation = "preview"
	OpClaim   Operation = "claim"
	OpAdmit   Operation = "admit"
)

// Request is the request of a host that has proved that it has a token.
type Request struct {
	Operation Operation `json:"operation"`
	Host      Host      `json:"host"`
}

// Preview describes the cluster. It contains no secrets.
type Preview struct {
	Member   string    `json:"member"` // name of the member that responded
	Members  []Member  `json:"members"`
	Backends []Backend `json:"backends"`
	// Primary and PrimaryAddress are the name and the host:port of the primary. They are empty if there is none.
	Primary        string `json:"primary,omitempty"`
	PrimaryAddress string `json:"primary_address,omitempty"`
	SystemID       uint64 `json:"system_id,omitempty"`
	// Major is the primary's major version of PostgreSQL, or 0 if there is no primary or it has no agent.
	Major        int      `json:"major,omitempty"`
	VIPs         []string `json:"vips,omitempty"` // virtual IPs, as in the cluster state
	FailoverMode string   `json:"failover_mode"`  // value of failover.mode
	Needs        Needs    `json:"needs,omitzero"`
	// Withheld lists the certificates and private keys that the configuration refers to, but that belong to the
	// responding host. They have no Content. The new host needs its own.
	Withheld []File    `json:"withheld,omitempty"`
	Expires  time.Time `json:"expires"`            // expiry of the token
	Resumed  bool      `json:"resumed,omitempty"`  // this host has already claimed the token
	Replaces bool      `json:"replaces,omitempty"` // a member with the host's name exists, and is not running

	MemberAddresses []string `json:"member_addresses,omitempty"` // all addresses of Member, in its order of preference
	ClientVIPs      []string `json:"client_vips,omitempty"`      // those of Member's virtual IPs at which clients reach pgproxy
	OSUser          string   `json:"os_user,omitempty"`          // operating system user that Member runs as
	TwoHosts        string   `json:"two_hosts,omitempty"`        // value of watchdog.two_hosts
	Strict          bool     `json:"strict,omitempty"`           // failover.synchronous is strict
	AnySite         bool     `json:"any_site,omitempty"`         // commits may wait for a standby, but need none at another site
	HBABlock        bool     `json:"hba_block,omitempty"`        // the primary's pg_hba.conf has pgproxy's block
	BlockNeedsTLS   bool     `json:"block_needs_tls,omitempty"`  // that block has hostssl lines
	ServerTLS       bool     `json:"server_tls,omitempty"`       // Member's server has ssl = on
	HBARules        []string `json:"hba_rules,omitempty"`        // the primary's other rules, without passwords
	// ServerFiles maps each key of listen.tls that names a file of Member's server to the server's setting for that
	// file. These files are not sent. The new host uses those of its own server.
	ServerFiles map[string]string `json:"server_files,omitempty"`
	// Sites has the site of each member, and VIPSites that of each virtual IP that a member holds. Both are empty in a
	// cluster without sites.
	Sites    map[string]string `json:"sites,omitempty"`
	VIPSites map[string]string `json:"vip_sites,omitempty"`
	// Lease, Heartbeat and LeaderLease are the values of those keys in the section watchdog.
	Lease       time.Duration `json:"lease,omitempty"`
	Heartbeat   time.Duration `json:"heartbeat,omitempty"`
	LeaderLease time.Duration `json:"leader_lease,omitempty"`
	// ClientPorts lists the ports on which Member accepts clients from other hosts.
	ClientPorts []string `json:"client_ports,omitempty"`
	// Dialed has the error of the connection to each address of Host.Dial, or "" if that has succeeded.
	Dialed map[string]string `json:"dialed,omitempty"`
	// Candidate is the only field in the response of a host that runs pgproxy form, and belongs to no cluster yet.
	Candidate *founding.Statement `json:"candidate,omitempty"`
}

// Member is a member of the cluster.
type Member struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	Witness bool   `json:"witness,omitempty"`
	State   string `json:"state"` // as in pgproxy status
}

// Backend is a server of the cluster.
type Backend struct {
	Name               string `json:"name"`
	Address            string `json:"address"`
	Agent              string `json:"agent,omitempty"`
	Storage            string `json:"storage,omitempty"`
	ReplicationAddress string `json:"replication_address,omitempty"`
}

// Offer is what a host receives for a token. It contains secrets.
type Offer struct {
	Preview
	Config File `json:"config"` // pgproxy.yaml of the responding member
	// Files are the files that Config refers to, except those in Withheld. Each path occurs once. A file that
	// the HBA or ident file includes has no Key.
	Files []File `json:"files,omitempty"`
	// Directories lists the targets of include_dir in Files, which must exist even if they are empty.
	Directories []string `json:"directories,omitempty"`
	// Postgres is nil for a witness, and if the primary has no agent.
	Postgres *Postgres `json:"postgres,omitempty"`
}

// File is a copy of a file.
type File struct {
	Path    string      `json:"path"`          // absolute, clean path on the host that it came from
	Key     string      `json:"key,omitempty"` // key in pgproxy.yaml that names the file, such as watchdog.secret_file
	Mode    fs.FileMode `json:"mode,omitempty"`
	Content []byte      `json:"content,omitempty"`
}

// Postgres is the configuration of the primary. All paths are absolute paths on the primary's host.
type Postgres struct {
	Major         int    `json:"major"`
	DataDirectory string `json:"data_directory"`
	// ConfigFile is the path of postgresql.conf. Its directory is DataDirectory, except in Debian's layout.
	ConfigFile string `json:"config_file"`
	HBAFile    string `json:"hba_file"`
	IdentFile  string `json:"ident_file"`
	// Files holds those three files, any hosts_file in use, all files that they include, and Debian's files environment and pg_ctl.conf.
	// It omits postgresql.auto.conf, which is part of a base backup, and the server's certificate and key.
	Files []File `json:"files"`
	// Directories lists the targets of include_dir, which must exist even if they are empty.
	Directories []string `json:"directories,omitempty"`
	// SNIFiles lists the certificates and keys that hosts_file names. These paths may be relative to the data directory.
	SNIFiles []string `json:"sni_files,omitempty"`
}
