# Converts the output of `--help` to a manual page in `file`, and prints the names of subcommands.
#
# Reads clap's layout and the server's: a heading ends with a colon, a term is indented, and its
# description follows after two spaces, or on lines that are indented further.

function escape(text) {
    gsub(/\\/, "\\(rs", text)
    gsub(/-/, "\\-", text)
    gsub(/'/, "\\(aq", text)
    gsub(/`/, "\\(ga", text)
    sub(/^\./, "\\\\\\&.", text)
    return text
}

function write(line) {
    print line > file
}

function heading(title) {
    if (title != section)
        write(".SH " toupper(title))
    section = title
    term_indent = 0
}

function subcommand(name) {
    if (name != "help" && !(name in is_listed)) {
        is_listed[name] = 1
        related = related (related ? ", " : "") "\\fB" escape(page "-" name) "\\fR(1)"
        print name
    }
}

NR == 1 {
    write(".TH " toupper(page) " 1 \"\" \"Quorate " version "\"")
    write(".ad l\n.nh")
    heading("Name")
    summary = $0
    if (page == "quorate")
        summary = "An etcd-compatible distributed key-value store"
    else if (/^Usage:/)
        summary = "A command of Quorate"
    write(escape(page " - " summary))
    if (summary == $0)
        next
}

!NF {
    follows_blank = 1
    next
}

{
    indent = match($0, /[^ ]/) - 1
    text = substr($0, indent + 1)
    if (text ~ /^Usage:/ && !indent) {
        heading("Synopsis")
        if (sub(/^Usage: +/, "", text))
            write(escape(text))
    } else if (text ~ /^[A-Z].*:$/ && !indent) {
        heading(substr(text, 1, length(text) - 1))
    } else if (!indent) {
        if (section == "Name")
            heading("Description")
        write((follows_blank ? ".PP\n" : "") escape(text))
        term_indent = 0
    } else if (section == "Synopsis" && indent == 7) {
        write(".br\n" escape(text))
    } else if (indent == 2 || (indent == 6 && text ~ /^--/)) {
        gap = match(text, /  +/)
        description = gap ? substr(text, gap + RLENGTH) : ""
        write(".TP\n\\fB" escape(gap ? substr(text, 1, gap - 1) : text) "\\fR")
        if (gap)
            write(escape(description))
        term_indent = indent
        has_description = gap
        # The server repeats its name before a command, and quoratectl has a heading per task.
        if ($1 == page) {
            if ($2 ~ /^[a-z]/)
                subcommand($2)
        } else if (section == "Commands" || (page == "quoratectl" && $1 ~ /^[a-z]/)) {
            subcommand($1)
        }
    } else {
        if (has_description || !term_indent)
            write(follows_blank ? ".sp" : ".br")
        write(escape(text))
        has_description = 1
    }
    follows_blank = 0
}

END {
    if (page == "quorate") {
        heading("Files")
        write(".TP\n.I /etc/default/quorate\nThe variables that quorate.service reads.")
    }
    if (related) {
        heading("See also")
        write(related)
    }
}
