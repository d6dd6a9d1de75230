package notify

import "testing"

func TestNotifier(t *testing.T) {
	var n Notifier
	n.Notify() // no goroutine is waiting yet
	first, second := n.Next(), n.Next()
	select {
	case <-first:
		t.Fatal("woken by a notification that was sent before")
	default:
	}
	n.Notify()
	<-first
	<-second
	select {
	case <-n.Next():
		t.Error("the next change was announced before it happened")
	default:
	}
}

func TestSignal(t *testing.T) {
	s := NewSignal()
	s.Set()
	s.Set() // does not block
	<-s
	select {
	case <-s:
		t.Error("woken twice for what came before it looked")
	default:
	}
}
