//go:build !unix

package overlay

// Read takes a read that leaves room in the buffer for an empty socket, since these systems have no read that never waits.
func (s *socket) Read(buffer []byte) (int, error) {
	began := now()
	count, err := s.Conn.Read(buffer)
	if count < len(buffer) {
		s.emptyAt.Store(int64(began))
	}
	return count, err
}
