"""The programs. Each one puts new content at ``papers/doc.txt`` on the server."""

from dataclasses import dataclass
from enum import Enum, auto

DIRECTORY, DOCUMENT = "papers", "doc.txt"
OLD, NEW = b"The draft report\n", b"The finished report\n"
"""The document's contents. Their sizes identify them in a request."""

MOUNTS = ("sshfs", "rclone", "davfs2")


class Effect(Enum):
    """The result that a program's user expects. The readers stay in all cases."""

    SAVE = auto()
    """The document keeps its links and versions."""
    RECREATE = auto()
    """The document is deleted before the upload starts. Its links end, because the upload may be another one."""
    ROTATE = auto()
    """The document lives on under another name, with its links and versions."""


@dataclass(frozen=True)
class Program:
    """
    A program, and the shell script that runs it.

    :param needs: the programs to install, each as ``PACKAGE`` or ``PACKAGE:PROGRAM``.
    :param script: runs in a directory with the local ``papers`` and the mount ``mnt``. ``$DOC`` is the document on
        the mount. See :class:`~tests.programs.workstation.Workstation` for the other variables.
    :param transports: the mounts, or else the protocols that the program speaks itself.
    """

    needs: str
    script: str
    transports: tuple[str, ...] = MOUNTS
    effect: Effect = Effect.SAVE


# Vim makes no backups below /tmp, unless "backupskip" is cleared.
_VIM = "vim --clean --not-a-term -c 'set backupskip= {}' -c s/draft/finished/ -c wq $DOC"

# The variables undo what --batch changes about saving. Reading an ACL fails on rclone 1.60.
_EMACS = """
emacs -Q --batch $DOC --eval '(setq backup-inhibited nil write-region-inhibit-fsync nil)' \\
    --eval "(advice-add 'file-extended-attributes :override 'ignore)" \\
    --eval '(progn (search-forward "draft") (replace-match "finished") (save-buffer))'
"""

# A program that takes long to save, so that a caching mount uploads the temporary file under its own name.
_MOVE_LATE = """
cat papers/doc.txt > $DOC.part
until curl -s -u alice:$KEY ${URL/dav:/http:}/papers/doc.txt.part | cmp -s - papers/doc.txt; do sleep 1; done
mv $DOC.part $DOC
"""

_LIBREOFFICE = """
soffice --headless --terminate_after_init
cat > .config/libreoffice/4/user/basic/Standard/Module1.xba <<END
<script:module xmlns:script="http://openoffice.org/2000/script" script:name="Module1" script:language="StarBasic">
Sub Main
    document = StarDesktop.loadComponentFromURL("file://$DOC", "_blank", 0, Array())
    document.Text.String = "The finished report"
    document.store()
    document.close(True)
End Sub
</script:module>
END
soffice --headless macro:///Standard.Module1.Main
"""

_LOGROTATE = """
printf '%s {\n su root root\n rotate 3\n create\n}\n' $DOC > logrotate.conf
logrotate --force --state logrotate.state logrotate.conf
cat papers/doc.txt >> $DOC
"""

_GIO = """
export GIO_USE_VOLUME_MONITOR=unix GVFS_REMOTE_VOLUME_MONITOR_IGNORE=1 GVFS_DISABLE_FUSE=1
dbus-run-session -- sh -ec 'echo $KEY | gio mount $URL; gio copy papers/doc.txt $URL/papers/; gio mount -u $URL'
"""

PROGRAMS = {
    "vim": Program("vim", _VIM.format("")),
    "vim-rename": Program("vim", _VIM.format("backupcopy=no")),
    "emacs": Program("emacs-nox:emacs", _EMACS),
    "libreoffice": Program("libreoffice-writer-nogui:soffice", _LIBREOFFICE),
    "perl": Program("perl", "perl -pi -e s/draft/finished/ $DOC"),
    "sed": Program("sed", "sed -i s/draft/finished/ $DOC"),
    "mv-over-open": Program(
        "coreutils:mv", "exec 3< $DOC; cat papers/doc.txt > $DOC.tmp; mv $DOC.tmp $DOC; exec 3<&-"
    ),
    "mv-late": Program("coreutils:mv curl", _MOVE_LATE),
    "gio-save": Program("libglib2.0-bin:gio", "GIO_USE_VFS=local gio save $DOC < papers/doc.txt"),
    "rsync": Program("rsync", "rsync -a papers mnt/"),
    "tar": Program("tar", "tar -c papers | tar -x --no-same-owner -C mnt", effect=Effect.RECREATE),
    # "cp -a" and logrotate fail on rclone 1.60, which answers their calls for ACLs with an I/O error.
    "cp": Program("coreutils:cp", "cp -a papers mnt/", ("sshfs", "davfs2")),
    "cp-r": Program("coreutils:cp", "cp -r --preserve=timestamps papers mnt/", ("rclone",)),
    "logrotate": Program("logrotate", _LOGROTATE, ("sshfs", "davfs2"), Effect.ROTATE),
    "mv-rotate": Program("coreutils:mv", "mv $DOC $DOC.1; cat papers/doc.txt > $DOC", ("rclone",), Effect.ROTATE),
    "scp": Program("openssh-client:scp", "scp -F ssh_config -rp papers alice@$HOST:$SHARE", ("sftp",)),
    "sftp": Program(
        "openssh-client:sftp", "echo put -rp papers | sftp -F ssh_config -b - alice@$HOST:$SHARE", ("sftp",)
    ),
    "lftp": Program("lftp", 'lftp -c "open -u alice, $URL; mirror -R papers"', ("sftp",), Effect.RECREATE),
    "gio": Program(
        "gvfs-backends:/usr/libexec/gvfsd-sftp libglib2.0-bin:gio dbus:dbus-run-session", _GIO, ("sftp", "dav")
    ),
}

PAIRS = [(name, transport) for name, program in PROGRAMS.items() for transport in program.transports]


def effect_of(name):
    """Return the effect of a trace's program. The reconstructed traces, which have no program here, are saves."""
    return PROGRAMS[name].effect if name in PROGRAMS else Effect.SAVE
