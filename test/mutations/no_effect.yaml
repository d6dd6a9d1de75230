# Conditions that have no effect but must stay, such as those of cluster.Apply, which also judges the entries of old Raft
# logs. Elsewhere, delete such a condition instead. Copy the function, the operand and the condition from the output of
# make mutations. An entry that matches no condition is an error, and so is one whose absence a test notices.
#
# - package: internal/cluster
#   function: State.example
#   operand: 'b != nil'
#   condition: 'b != nil && b.Name == s.Primary'
#   argument: Why no state and no command can make the operand decide.
- package: internal/cluster
  function: edit.abandon
  operand: 'e.Operation.Phase != PhasePromote'
  condition: 'e.Operation == nil || e.Operation.Phase != PhasePromote || e.Operation.Candidate != b.Name'
  argument: Candidate is empty in every other phase, and no backend has an empty name. State.check enforces both.
- package: internal/cluster
  function: edit.recordDiskChange
  operand: 'err != nil'
  condition: 'err != nil || unchanged'
  argument: With an error, Rejoin and Rely return the record as it was, so unchanged is true.
- package: internal/cluster
  function: edit.chooseSyncStandbys
  operand: is
  condition: 'was && is && e.Guarantee.Rule.Method != next.Rule.Method'
  argument: A standby that was listed and is not listed anymore gets a new time anyway, because was differs from is.
- package: internal/cluster
  function: edit.withdrawAcceptedLoss
  operand: 'e.Guarantee.Accepted != ""'
  condition: 'e.Guarantee != nil && e.Guarantee.Accepted != ""'
  argument: Without an accepted loss, the block would replace the Guarantee with an equal copy.
- package: internal/cluster
  function: BlockageWatch.Report
  operand: 'w.of != ""'
  condition: 'w.of != "" && now.Sub(w.until) < blockageMemory'
  argument: Before the first failed check, until is the zero time, which is long past. The operand states that there is nothing to remember.

- package: internal/joining/founding
  function: View.found
  operand: 'own.Founder != v.Own.Address'
  condition: 'own != (Promise{}) && own.Founder != v.Own.Address'
  argument: >-
    A host's own address is always listed, and the host never queries it, so neither step of the block applies to the
    founder. The operand states that the block is the rule for the other hosts.

- package: failover
  function: pass.configsAgree
  operand: '!ok'
  condition: '!ok || r.Config != p.state.FingerprintInEffect(p.in.Config)'
  argument: A missing report has an empty fingerprint, which differs from the leader's. The operand keeps the rule from relying on that.
- package: failover
  function: pass.observedPrimaries
  operand: '!ok'
  condition: '!ok || !p.seenAsPrimary(o)'
  argument: The prober reports a role only if the probe ran its query. The operand is a second safeguard against adopting a server that does not.
- package: failover
  function: replaceBlockedPrimary
  operand: 'p.state.Operation != nil'
  condition: 'old == nil || p.state.Operation != nil || p.state.OnDisk(old.Name) || p.agentReport(old) == nil'
  argument: handoverTarget names no target during an operation. The operand is a second safeguard for S3.
- package: failover
  function: pass.choose
  operand: 'len(sound) == len(reported)'
  condition: 'best != nil || len(sound) == len(reported)'
  argument: Without a pending rebuild, the second call of mostAdvanced has the same arguments and result. The operand saves that call.
- package: failover/internal/evidence
  function: hostLost
  operand: 'e.Voters >= 3'
  condition: 'memberGivenUp && e.Voters >= 3'
  argument: A silent voter has no view, so fewer than three voters leave no majority of views. The operand states the rule for a pair.
- package: failover/internal/evidence
  function: Server.hasRunFor
  operand: 'e.Local != nil'
  condition: 'e.Local != nil && e.RunningFor >= d'
  argument: RunningFor is 0 without a report. The operand keeps the rule from relying on a duration above 0.
- package: failover
  function: quarantineKeptCommits
  operand: 'p.state.KeepsCommits(b.Name)'
  condition: 'l.Expendable && p.state.KeepsCommits(b.Name)'
  argument: Ending a problem that is not recorded changes nothing, and propose drops such a command. The operand saves a call of Apply.
- package: failover
  function: recordTolerance
  operand: 'c.Tolerance != p.state.Tolerance'
  condition: 'c.Tolerance != p.state.Tolerance && !slices.ContainsFunc(p.in.Voters, p.interrupted)'
  argument: Recording the same tolerance changes nothing, and propose drops such a command. The operand saves a call of Apply in each pass.
- package: failover
  function: pass.evidence
  operand: '!p.in.Known.Promoted.IsZero()'
  condition: 'b.Name == p.in.State.Primary && !p.in.Known.Promoted.IsZero()'
  argument: The time since the zero time exceeds the minute of AfterPromotion. The operand keeps the rule from relying on that.
- package: failover
  function: pass.sinceLastWALMessage
  operand: 'p.in.Known.Heard.IsZero()'
  condition: 'b.Name != p.in.State.Primary || p.in.Known.Heard.IsZero()'
  argument: The time since the zero time saturates at the value of forever. The operand keeps the rule from relying on that.
- package: failover
  function: pass.agentReport
  operand: 'b.Agent == ""'
  condition: 'b == nil || b.Agent == "" || !p.in.present(b.Agent)'
  argument: No member has an empty name, so there is no such report. The operand states the case of a backend without an agent.
- package: failover
  function: pass.agentJustSilent
  operand: 'gone'
  condition: 'gone && p.in.Now.Sub(since) < p.in.timers().ProbeExpiry()'
  argument: Unless the agent is gone, since is the zero time, which is older than every probe. The operand keeps the rule from relying on that.

- package: failover/agent/plan
  function: NextSlots
  operand: 'v.Standby'
  condition: 'v.Standby && v.advanceTarget(s, backend) < v.releaseTo() && v.givesUp(s, backend)'
  argument: On a primary, earlier cases take its own slot, the slot of a holder, and every other slot for which givesUp is true.
- package: failover/agent/plan
  function: nextExternalSlots
  operand: 'v.Standby'
  condition: 'v.Standby && there && s.Lost'
  argument: The agent fills PrimarySlots only on a standby. The operand is a second safeguard for the operator's slots on a primary.
- package: failover/agent/plan
  function: nextExternalSlots
  operand: 'v.Standby'
  condition: 'v.Standby && droppedOnPrimary'
  argument: The agent fills PrimarySlots only on a standby. The operand is a second safeguard for the operator's slots on a primary.
- package: failover/agent/plan
  function: SlotView.NextMirrored
  operand: 'v.Standby'
  condition: 'v.Standby && s.Active'
  argument: On a primary, an earlier case takes every active slot. The operand says that only a standby records the timeline 0.
- package: failover/agent/plan
  function: View.divergedTimeline
  operand: 's.State == cluster.ServerStopped'
  condition: 's.State == cluster.ServerStopped && s.WasPrimary'
  argument: Only the inspection of a stopped server reads the control file and sets WasPrimary. The operand is a second safeguard.
- package: failover/agent/plan
  function: View.endsBeforeFork
  operand: 'ok'
  condition: 'ok && v.Server.WALLimit > 0 && v.Server.WALLimit < left'
  argument: Without ok, LeftAt returns the position 0, and no position is lower. The operand spares the reader that argument.
- package: failover/agent/plan
  function: Report
  operand: 's.State == cluster.ServerStopped'
  condition: 's.State == cluster.ServerStopped && s.WasPrimary && !s.Backup'
  argument: Only the inspection of a stopped server reads the control file and sets WasPrimary. The operand is a second safeguard.
- package: failover/agent/plan
  function: reportOperation
  operand: 'v.Disk.Shared'
  condition: 'v.Disk.Shared && v.Disk.Usable'
  argument: The agent sets Usable only together with Shared. The operand is a second safeguard against reporting a promotion.
- package: failover/agent/plan
  function: reportOperation
  operand: 's.State == cluster.ServerStopped'
  condition: 's.State == cluster.ServerStopped && s.Clean && s.WasPrimary'
  argument: Only the inspection of a stopped server reads the control file and sets WasPrimary. The operand is a second safeguard.
- package: failover/agent/plan
  function: View.guardSurplus
  operand: 'v.Server.State == cluster.ServerStopped'
  condition: 'keeps != "" && v.Server.State == cluster.ServerStopped && v.startsAsPrimary(b)'
  argument: startsAsPrimary needs WasPrimary, which only the inspection of a stopped server sets. The operand states that function's precondition.
- package: failover/agent/plan
  function: Server.ControlUnreadable
  operand: '!s.Clean'
  condition: 's.State == cluster.ServerStopped && !s.Clean && s.SystemID == 0'
  argument: The inspection sets Clean and SystemID together from the control file, and initdb never chooses the identifier 0. The operand is a second safeguard.

- package: internal/cluster
  function: edit.recordChange
  operand: '!is'
  condition: '!is || uninterrupted'
  argument: The next statement also returns if no primary accepts writes.
- package: internal/cluster
  function: edit.primaryNotice
  operand: 'c != nil'
  condition: 'c != nil && c.To == e.Primary'
  argument: An Outbox requires Release101. At that level, recordChange has just added an entry for each new primary.
- package: internal/cluster
  function: edit.primaryNotice
  operand: 'c.To == e.Primary'
  condition: 'c != nil && c.To == e.Primary'
  argument: The last entry is the one that recordChange has just added for the new primary.
- package: internal/cluster
  function: Local.Known
  operand: 'kind.UnmarshalText([]byte(p.Kind)) == nil'
  condition: 'kind.UnmarshalText([]byte(p.Kind)) == nil && kind != ProblemUnknown'
  argument: The call is needed, but its error is not, because kind stays ProblemUnknown after an error.
- package: internal/cluster
  function: edit.beginRestore
  operand: 'e.Operation.Is(Failover)'
  condition: 'e.Operation.Is(Failover) && e.Operation.InPhase(PhaseDetach)'
  argument: Both advance and abandon turn a planned operation into a failover when it enters PhaseDetach.
- package: internal/cluster
  function: syncConfig
  operand: 'tokens[0].kind == syncNumber'
  condition: "tokens[0].kind == syncNumber && tokens[1].kind == '('"
  argument: Any other token before a parenthesis is rejected on both paths. The operand only selects the text of the error.
- package: internal/cluster
  function: syncWord
  operand: 'len(word) == 3'
  condition: 'len(word) == 3 && strings.EqualFold(word, "ANY")'
  argument: No character outside ASCII folds to A, N or Y. The operand matches the case for FIRST, in which it is needed.
- package: internal/cluster
  function: edit.prepareSuccessor
  operand: 'err != nil'
  condition: 'err != nil || !lossAccepted || e.UpPrimary() != nil'
  argument: setFailover never fails. It returns an error only because it is the handler of a command.

- package: failover
  function: finishDetachPhase
  operand: 'began'
  condition: 'began && overdue >= 0 && overdue < detachWait'
  argument: Without a fetch, overdue counts from the zero time and exceeds detachWait. The operand keeps the rule from relying on that.
- package: failover
  function: pass.waitForCandidate
  operand: 'tried'
  condition: 'tried && waited < p.in.StartWait'
  argument: Without an aborted failover, waited counts from the zero time and exceeds every start_wait. The operand keeps the rule from relying on that.
- package: failover
  function: finishStandbyRestart
  operand: 'l != nil'
  condition: 'waiting && l != nil && l.down'
  argument: Only a backend can be waiting, and Decide builds a view for each one after it has adopted the configuration. The operand guards the pointer.
- package: failover
  function: manageSyncStandbys
  operand: 'rule.OtherSite'
  condition: 'rule.OtherSite && !p.state.HasSites()'
  argument: The block only clears that field in a copy of the rule. The operand names the setting that has to wait for the sites.
- package: failover
  function: manageSyncStandbys
  operand: '!chosen.Is(g)'
  condition: '!chosen.Is(g) && g.Enforced()'
  argument: If the choice is unchanged and in effect, no later case applies either. The operand makes the name replacesEnforced true.
- package: failover
  function: manageSyncStandbys
  operand: '!g.InForce'
  condition: '!g.InForce && p.provenInEffect(g, l)'
  argument: Apply changes nothing for a choice that is already in effect, so propose would drop the command.
- package: failover
  function: pass.commitsAtRisk
  operand: 'why == ""'
  condition: 'why == "" || slices.ContainsFunc(reported, func(c candidate) bool { return c.name == old }) || p.standbyHasAllWAL(p.state.Backend(old))'
  argument: Both branches then return "". The operand states the usual case before its two exceptions.
- package: failover
  function: renameStandbys
  operand: 'g.PlainNames'
  condition: 'g.PlainNames && l.Renamed'
  argument: Without plain names, Apply changes nothing for a command without a token, so propose would drop it.
- package: failover
  function: manageLogicalSlots
  operand: 'len(old.Slots) > 0'
  condition: '!p.managed() && len(old.Slots) > 0'
  argument: A record without slots has only a mode, an ID and losses. The case would propose an equal record, which propose drops.

- package: failover
  function: pass.whyCannotHold
  operand: 'why != nil'
  condition: 'why != nil && p.in.Now.Sub(since) >= max(timing.OutageAfter, wait)'
  argument: Without a cause, Reports.Unreached returns the current time. The operand keeps the rule from relying on that.
- package: failover
  function: pass.writeStatus
  operand: 'a.Address != ""'
  condition: 'g.silent && a.Address != ""'
  argument: >-
    No member is fit for an empty address, and the member of such a path is available, so nextHolder would return that
    member. The operand states that only a virtual IP can move.
- package: failover
  function: pass.keepsAfterPromotion
  operand: 'holder.reads.StandbysOnly'
  condition: 'best == nil && holder.reads.StandbysOnly'
  argument: >-
    The result matters only for a holder on the primary's host. Without StandbysOnly, that holder is itself fit, so best is not nil.
    The operand names the reason why the virtual IP must be unassigned.

- package: failover
  function: pass.fallbackStandby
  operand: 'b != nil'
  condition: 'b != nil && p.mayBecomePrimary(b)'
  argument: Without a backend, the function returns nil either way.
- package: failover
  function: pass.hasFollower
  operand: 'ok'
  condition: 'ok && p.seenAsStandby(o) && streamsOn(o, timeline)'
  argument: A probe that has not run its query has no role.
- package: failover
  function: pass.inDoubt
  operand: 'probed'
  condition: 'probed && o.Alive'
  argument: The observation of a backend without a recent probe is empty, so it is not alive.
- package: failover
  function: pass.aheadOfPrimary
  operand: 'ok'
  condition: 'ok && b.Status == cluster.StatusUp && o.Role == cluster.RoleStandby'
  argument: A probe that has not run its query has no role.
- package: failover
  function: followPrimaryAlias
  operand: '!ok'
  condition: '!ok || !id.is(o)'
  argument: A probe that has not run its query has no role.
- package: failover
  function: pass.needsAdoption
  operand: 'ok'
  condition: 'ok && o.Role == cluster.RolePrimary && b.Name != p.state.Primary'
  argument: A probe that has not run its query has no role.
- package: failover
  function: pass.needsAdoption
  operand: 'ok'
  condition: 'ok && newer.Supersedes(o)'
  argument: A probe that has not run its query has no role.
- package: failover
  function: followOnlyWriter
  operand: 'ready'
  condition: 'ready && p.seenAsPrimary(o) && last.Status != cluster.StatusDetached'
  argument: A probe that has not run its query has no role.
- package: failover
  function: followPatroni
  operand: 'ok'
  condition: 'ok && o.Role == cluster.RolePrimary && slices.Contains(v.leaders, b.Name)'
  argument: A probe that has not run its query has no role.
- package: failover
  function: followPatroni
  operand: 'p.state.Primary != ""'
  condition: 'v.known && p.state.Primary != "" && !slices.Contains(v.leaders, p.state.Primary)'
  argument: Apply changes nothing if there is no primary to clear, and propose drops such a command.
- package: failover
  function: recordTimelineHistory
  operand: 'len(p.state.History) > 0'
  condition: 'len(p.state.History) > 0 || p.state.Operation != nil'
  argument: Apply keeps a recorded history when it adopts the primary again, and propose drops a command that changes nothing.
- package: failover
  function: recordTimelineHistory
  operand: 'len(l.History) == 0'
  condition: '!l.IsPrimaryOn(p.state.Timeline) || len(l.History) == 0 || b.Status != cluster.StatusUp'
  argument: Adopting the primary again without a history changes nothing, and propose drops such a command.
- package: failover
  function: finishRebuilds
  operand: 'ok'
  condition: 'ok && p.seenAsStandby(o) && o.Streaming'
  argument: A probe that has not run its query has no role.
- package: failover
  function: raiseFormat
  operand: '!ok'
  condition: '!ok || !p.in.present(v)'
  argument: A missing report has level 0, which is never above the recorded one.
- package: failover
  function: raiseFormat
  operand: 'level > p.state.Format'
  condition: 'len(p.in.Voters) > 0 && level > p.state.Format'
  argument: Apply never lowers the level, and propose drops a command that changes nothing.
- package: failover
  function: clearDemotedPrimary
  operand: '!ok'
  condition: '!ok || o.Role != cluster.RoleStandby || p.resumesFromFence(b)'
  argument: A probe that has not run its query has no role.
- package: failover
  function: clearPrimaryWithOtherData
  operand: '!ok'
  condition: '!ok || o.Role != cluster.RolePrimary || p.state.Operation != nil'
  argument: A probe that has not run its query has no role.
- package: failover
  function: adoptNewTimeline
  operand: 'ok'
  condition: 'ok && p.seenAsPrimary(o) && o.Timeline > p.state.Timeline'
  argument: A probe that has not run its query has no role.
- package: failover
  function: pass.formerPrimaryRuns
  operand: 'ok'
  condition: 'ok && p.seenAsPrimary(o) && o.Timeline >= p.state.Timeline'
  argument: A probe that has not run its query has no role.
- package: failover
  function: pass.startsUp
  operand: 'ok'
  condition: 'ok && o.Alive && !o.Ready'
  argument: The observation of a backend without a recent probe is empty, so it is not alive.
- package: failover
  function: quarantineFalsePrimaries
  operand: 'ok'
  condition: 'ok && o.Role == cluster.RolePrimary && !p.notRunningAsPrimary(b)'
  argument: A probe that has not run its query has no role.
- package: failover
  function: quarantineStandbysAhead
  operand: 'ok'
  condition: 'ok && p.onNewerTimeline(o) && p.state.Operation == nil'
  argument: A probe that has not run its query has no role.
- package: failover
  function: markStandbysUp
  operand: '!ok'
  condition: '!ok || !p.seenAsStandby(o) || p.onNewerTimeline(o)'
  argument: A probe that has not run its query has no role.
