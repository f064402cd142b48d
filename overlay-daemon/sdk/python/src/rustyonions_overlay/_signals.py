"""A signal handler may raise anywhere in the main thread, and its exception belongs to the application."""


def raise_if_foreign(error: Exception) -> None:
    """Call it first for a caught OSError. A time limit often raises TimeoutError, which is one.

    The errors of the system have a number, and those of this library are a ConnectionError.
    """
    if isinstance(error, OSError) and error.errno is None and not isinstance(error, ConnectionError):
        raise error
