package agent

// ExpectShutdown tells the agent that systemd is shutting down the host, so that agent.stop_command may block.
func (a *Agent) ExpectShutdown() { a.server.ExpectShutdown() }
