package health

import "time"

// Config is the `health` section of the configuration.
type Config struct {
	Interval time.Duration `yaml:"interval"` // time between two probes of a backend
	Timeout  time.Duration `yaml:"timeout"`  // limit for one probe, including connecting and logging in
	Retries  int           `yaml:"retries"`  // retries after a failed probe before a backend counts as down
}

// Default returns the default configuration.
func Default() Config {
	return Config{Interval: time.Second, Timeout: time.Second, Retries: 1}
}
