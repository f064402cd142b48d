//go:build unix

package overlay

import (
	"io"
	"os"
	"syscall"
)

// Read makes the system call itself. How long a read takes says nothing, since the process may be paused meanwhile.
func (s *socket) Read(buffer []byte) (int, error) {
	var count int
	var readErr error
	waitErr := s.raw.Read(func(fd uintptr) (isDone bool) {
		began := now()
		count, readErr = syscall.Read(int(fd), buffer)
		for readErr == syscall.EINTR {
			count, readErr = syscall.Read(int(fd), buffer)
		}
		if readErr == syscall.EAGAIN {
			s.emptyAt.Store(int64(began))
		}
		return readErr != syscall.EAGAIN
	})
	switch {
	case waitErr != nil:
		return 0, waitErr
	case readErr != nil:
		return 0, os.NewSyscallError("read", readErr)
	case count == 0 && len(buffer) > 0:
		return 0, io.EOF
	}
	return count, nil
}
