# Conditions that have no effect but must stay, such as those of cluster.Apply, which also judges the entries of old Raft
# logs. Elsewhere, delete such a condition instead. Copy the function, the operand and the condition from the output of
# make mutations. An entry that matches no condition is an error, and so is one whose absence a test notices.
#
# - package: internal/cluster
#   function: State.example
#   operand: 'b != nil'
#   condition: 'b != nil && b.Name == s.Primary'
#   argument: Why no state and no command can make the operand decide.
- package: internal/joining/founding
  function: View.found
  operand: 'own.Founder != v.Own.Address'
  condition: 'own != (Promise{}) && own.Founder != v.Own.Address'
  argument: >-
    A host's own address is always listed, and the host never queries it, so neither step of the block applies to the
    founder. The operand states that the block is the rule for the other hosts.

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
