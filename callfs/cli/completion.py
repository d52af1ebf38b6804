"""
``callfs completion``: prints a shell's completion script, and answers the requests of that script.

Click's own scripts cannot complete remote paths: they quote nothing, and bash has already split their words at
``:``. These scripts pass the command line up to the cursor instead. Each line of the answer is ``KIND,TEXT``:

- ``word`` is a complete value, and may be followed by a tab and a description.
- ``prefix`` is a value that the user will continue, such as a directory.
- ``file`` and ``dir`` ask the shell to complete a local path.
"""

import os
import re

import click
from click.shell_completion import ShellComplete

_SCRIPTS = {
    "bash": r"""_callfs_completion() {
    local line
    COMPREPLY=()
    while IFS= read -r line; do
        case $line in
            word,*) COMPREPLY+=("${line#*,}") ;;
            prefix,*) COMPREPLY+=("${line#*,}"); compopt -o nospace ;;
            file,*) compopt -o default ;;
            dir,*) compopt -o dirnames ;;
        esac
    done < <(_CALLFS_COMPLETE=line _CALLFS_LINE=${COMP_LINE:0:COMP_POINT} _CALLFS_BASH_WORD=$2 \
        _CALLFS_BASH_TYPE=$COMP_TYPE "${1/#\~/$HOME}" 2>/dev/null </dev/null)
}
complete -o nosort -F _callfs_completion callfs""",
    "zsh": r"""#compdef callfs
_callfs_completion() {
    local line typed="${(j: :)words[1,CURRENT-1]} $QIPREFIX$IPREFIX$PREFIX"
    local -a described
    for line in "${(@f)$(_CALLFS_COMPLETE=line _CALLFS_LINE=$typed callfs 2>/dev/null </dev/null)}"; do
        case $line in
            word,*$'\t'*) described+=("${${line#*,}/$'\t'/:}") ;;
            word,*) compadd -- "${line#*,}" ;;
            prefix,*) compadd -S '' -- "${line#*,}" ;;
            file,*) compset -P '--[^=]#='; _files ;;
            dir,*) compset -P '--[^=]#='; _files -/ ;;
        esac
    done
    (( $#described )) && _describe -V callfs described
    (( compstate[nmatches] ))
}
if [[ $zsh_eval_context[-1] == loadautofunc ]]; then
    _callfs_completion "$@"
else
    compdef _callfs_completion callfs
fi""",
    "fish": r"""function _callfs_completion
    set -l typed (commandline -cp | string collect)
    for line in (env _CALLFS_COMPLETE=line "_CALLFS_LINE=$typed" callfs 2>/dev/null </dev/null)
        set -l parts (string split -m 1 , -- $line)
        switch $parts[1]
            case word prefix
                printf '%s\n' $parts[2]
            case file
                __fish_complete_path (commandline -ct)
            case dir
                __fish_complete_directories (commandline -ct)
        end
    end
end
complete --no-files --command callfs --arguments '(_callfs_completion)'""",
}
_BASH_LISTING = str(ord("?"))
"""The value of ``COMP_TYPE`` when bash only shows the suggestions."""


@click.command()
@click.argument("shell", type=click.Choice(list(_SCRIPTS)))
def completion(shell: str) -> None:
    """
    Print the script with which SHELL completes commands, options, server names and remote paths.

    For bash, add this to ~/.bashrc: eval "$(callfs completion bash)"
    """
    click.echo(_SCRIPTS[shell])


def answer(main: click.Command) -> None:
    """Print the suggestions for the command line in the environment."""
    line, bash_word = os.environ.get("_CALLFS_LINE", ""), os.environ.get("_CALLFS_BASH_WORD")
    words, _ = _split(line)
    *arguments, incomplete = words[1:] or [""]
    # Click suggests only the value of --option=value.
    option = incomplete.partition("=")[0] + "=" if re.match("-[^=]*=", incomplete) else ""
    for item in ShellComplete(main, {}, "callfs", "").get_completions(arguments, incomplete):
        text = option + item.value
        if item.type in ("file", "dir"):
            kind, text = item.type, ""
        else:
            kind = "prefix" if text.endswith(("/", ":")) else "word"
            if bash_word is not None:
                text = _for_bash(text, line.removesuffix(bash_word))
            elif item.help:
                text += "\t" + " ".join(item.help.split())
        click.echo(os.fsencode(f"{kind},{text}"))


def _split(line: str) -> tuple[list[str], str]:
    """Return the words of an unfinished command line, of which the last may be empty, and any open quote."""
    words, quote, has_word = [""], "", False
    characters = iter(line)
    for character in characters:
        if character.isspace() and character.isascii() and not quote:
            words += [""] * has_word
            has_word = False
            continue
        has_word = True
        if character == "\\" and quote != "'":
            escaped = next(characters, "")
            words[-1] += "\\" * (quote == '"' and escaped not in '\\"$`') + escaped
        elif character == quote or (not quote and character in "'\""):
            quote = "" if quote else character
        else:
            words[-1] += character
    return words, quote


def _for_bash(text: str, kept: str) -> str:
    """
    Return the rest of a suggestion, quoted for the place where bash inserts it.

    :param kept: the part of the line that bash does not replace. It can end inside a word, after ``:`` or a quote.
    """
    if os.environ.get("_CALLFS_BASH_TYPE") == _BASH_LISTING:
        return re.sub(r"^.*/(?=.)", "", text)
    words, quote = _split(kept)
    rest = text.removeprefix(words[-1])
    if quote == "'":
        rest = rest.replace("'", r"'\''")
    elif quote == '"':
        rest = re.sub(r'[\\"$`]', r"\\\g<0>", rest).replace("!", r'"\!"')
    else:
        return re.sub(r"[^\w/.,:=@%+\x80-\U0010ffff-]", r"\\\g<0>", rest)
    # Bash drops the opening quote if the text starts with one, and closes the quote unless the text ends with one.
    return quote * rest.startswith(quote) + rest + quote * rest.endswith(quote)
