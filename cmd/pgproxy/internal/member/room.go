package member

import "context"

// roomVerb asks a member to close server connections that are in a client's way.
const roomVerb = "make-room"

// askForRoom implements proxy.Deps.AskForRoom.
func (s *stack) askForRoom(ctx context.Context, member string, request []byte) error {
	_, err := s.watchdog.Operate(ctx, member, roomVerb, request)
	return err
}
